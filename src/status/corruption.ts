/** Describes replica checks and set-aside data in words, for the findings, the status page and the command line. */
import type { CheckStatus, ReplicaDifference } from '../cluster/check/report.js'
import { describeDifference, describeSummary } from '../cluster/check/verdict.js'
import { formatTime } from './certificates.js'
import type { NodeStatus } from './node-status.js'

/** Returns one line for the last check, and one for each running check. */
export function describeChecks({ last, running }: CheckStatus): string[] {
  return [
    last === null
      ? 'no check of all replicas has ended yet'
      : `last check of replicas at ${formatTime(last.endedAtMs)}: ${describeSummary(last)}`,
    ...running.map(
      ({ node, isBackground, fraction, phase, group }) =>
        `a ${isBackground ? 'background' : 'requested'} check is running on ${node}: ${Math.floor(fraction * 100)}%, ${phase} group ${group}`,
    ),
  ]
}

export function checkProblems(checks: CheckStatus | undefined): string[] {
  const remedy = ({ hasMajority }: ReplicaDifference) =>
    hasMajority
      ? 'a check with repair rebuilds it'
      : 'nothing is rebuilt automatically; check again with all nodes running, or see docs/corruption.md'
  return (checks?.differences ?? []).map((difference) => `${describeDifference(difference)}: ${remedy(difference)}`)
}

export function storageWarnings({ setAside = [], leveldb }: Pick<NodeStatus, 'setAside' | 'leveldb'>): string[] {
  const stock = 'the stock LevelDB runs, so a damaged file can cause a wrong read or abort the process'
  return [
    ...setAside.map(
      ({ path, reason, atMs }) =>
        `corrupt data was set aside in ${path} at ${formatTime(atMs)}, and can be deleted once the node has caught up: ${reason}`,
    ),
    ...(leveldb?.build === 'stock' ? [`${stock}: ${leveldb.reason}`] : []),
  ]
}

/** Combines what several nodes know: the newest record, and every running check once. */
export function mergeChecks(all: readonly CheckStatus[]): CheckStatus | undefined {
  const [newest] = all.toSorted((one, other) => other.revision - one.revision)
  const running = all.flatMap((each) => each.running).sort((one, other) => one.fraction - other.fraction)
  return newest && { ...newest, running: [...new Map(running.map((check) => [check.id, check])).values()] }
}
