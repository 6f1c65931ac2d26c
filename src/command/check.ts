/** The command `check`, which compares and repairs the replicas of a running cluster, or verifies a local store. */
import { InvalidArgumentError } from '../base/errors.js'
import { printable } from '../base/printable.js'
import { unlessAborted } from '../base/signals.js'
import type { CheckOutcome, CheckProgress, CheckReport, GroupCheck, ReplicaCheck } from '../cluster/check/report.js'
import { checkStoreOptions, openClient, storeOptions } from './client.js'
import type { Command, Output } from './command.js'
import { interruptible } from './interruption.js'
import { type CliOptions, timeoutOf } from './options.js'
import { findingAsJson } from './salvage.js'
import { countOf, showProgress } from './terminal.js'

/** An incomplete check shares its code with a failed one, because both only need to be run again. */
const exitCodes: Readonly<Record<CheckOutcome, number>> = { equal: 0, repaired: 0, incomplete: 1, inconsistent: 3 }
const conclusions: Readonly<Record<CheckOutcome, string>> = {
  equal: 'all replicas are equal',
  repaired: 'all replicas are equal after the repair',
  incomplete: 'the check is incomplete; run it again when all replicas are available',
  inconsistent: 'corruption was found and has not been repaired',
}
const maxListedShards = 10

export const check: Command = {
  usage: '--seeds <address>,…',
  options: {
    ...storeOptions,
    'report-only': 'do not rebuild a replica that differs from the majority',
    groups: 'comma-separated groups to check; by default all',
    json: 'print the full report as JSON; with --local, one line for each finding and one for the summary',
  },
  flags: ['report-only', 'json'],
  arguments: 0,
  examples: [
    'quorate check --seeds 127.0.0.1:7001,127.0.0.1:7002',
    'quorate check --report-only --groups 1,2 --json --seeds 127.0.0.1:7001',
    'quorate check --local ./data',
  ],
  run: async (_, cliOptions, print) => {
    checkStoreOptions(cliOptions)
    if (cliOptions['local'] !== undefined) return checkLocalStore(cliOptions['local'], cliOptions, print)
    const report = await checkCluster(cliOptions)
    // The exit code must hold even if the reader closes the pipe now.
    process.exitCode = exitCodes[report.outcome]
    await print(cliOptions['json'] ? JSON.stringify(report) : describeReport(report))
    return exitCodes[report.outcome]
  },
}

function checkCluster(cliOptions: CliOptions): Promise<CheckReport> {
  const options = { ...timeoutOf(cliOptions), groups: groupsOf(cliOptions), repair: !cliOptions['report-only'] }
  const onProgress = ({ phase, group, fraction }: CheckProgress) =>
    showProgress(`${Math.floor(fraction * 100)}%: ${phase} group ${group}`)
  return interruptible('signal', async (signal) => {
    const node = await unlessAborted(openClient(cliOptions, options), signal)
    try {
      return await node.cluster.check({ ...options, signal, onProgress })
    } finally {
      showProgress('')
      await node.close()
    }
  })
}

/** Verifies the checksums and the index of a local store. It never changes the store, and has nothing to compare. */
async function checkLocalStore(location: string, cliOptions: CliOptions, print: Output['out']): Promise<number> {
  const { json, groups } = cliOptions
  if (groups !== undefined) throw new InvalidArgumentError('A local store has no groups: omit --groups')
  const timeout = timeoutOf(cliOptions)
  const { checkLocal } = await import('../backup/salvage/salvage.js')
  const summary = await interruptible('signal', (signal) =>
    checkLocal(location, {
      ...timeout,
      signal,
      onProgress: ({ entries }) => showProgress(countOf(entries, 'key')),
      onFinding: (finding) => {
        showProgress('')
        process.exitCode = exitCodes.inconsistent
        return print(json ? findingAsJson(finding) : `${finding.kind}: ${finding.message}`)
      },
    }),
  ).finally(() => showProgress(''))
  const isHealthy = Object.values(summary.findings).every((count) => count === 0)
  const text = isHealthy
    ? `the store is healthy (${countOf(summary.entries, 'key')})`
    : 'the store is corrupt: restore a backup, or save what is readable with quorate salvage'
  await print(json ? JSON.stringify({ kind: 'summary', ...summary }) : text)
  return isHealthy ? 0 : exitCodes.inconsistent
}

function groupsOf({ groups }: CliOptions): number[] | undefined {
  if (groups === undefined) return undefined
  if (!/^[0-9]{1,5}(?:,[0-9]{1,5})*$/.test(groups))
    throw new InvalidArgumentError(`Expected --groups to be group numbers such as 1,2, got "${groups}"`)
  return groups.split(',').map(Number)
}

function describeReport({ outcome, groups }: CheckReport): string {
  const warnings = groups.flatMap((group) => group.warnings ?? []).map((warning) => `warning: ${warning}`)
  return [...groups.flatMap(describeGroup), ...warnings, conclusions[outcome]].map(printable).join('\n')
}

function describeGroup({ group, outcome, reason, replicas }: GroupCheck): string[] {
  if (outcome === 'equal')
    return [
      `group ${group}: equal on ${replicas.map(({ node }) => node).join(', ')} (${countOf(replicas[0]!.keys!, 'key')})`,
    ]
  return [`group ${group}: ${outcome}${reason === undefined ? '' : `: ${reason}`}`, ...replicas.map(describeReplica)]
}

function describeReplica({ node, state, keys, differingShards: shards = [], reason, isRebuilt }: ReplicaCheck): string {
  const more = shards.length > maxListedShards ? ` and ${shards.length - maxListedShards} more` : ''
  const listed = `${shards.length === 1 ? 'shard' : 'shards'} ${shards.slice(0, maxListedShards).join(' ')}${more}`
  return [
    `  ${node}: ${state}`,
    ...(keys === undefined ? [] : [countOf(keys, 'key')]),
    ...(shards.length === 0 ? [] : [`differs in ${listed}`]),
    // The group's line has the reasons of the other replicas.
    ...(isRebuilt ? [reason === undefined ? 'rebuilt' : `rebuilt (${reason})`] : []),
  ].join(', ')
}
