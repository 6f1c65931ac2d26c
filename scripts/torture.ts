/**
 * `npm run torture`: injects faults into real processes with real disks and sockets, under load, while nodes join and
 * leave. It prints a summary and every violation, and exits with 1 if there was a violation.
 */
import { parseArgs } from 'node:util'
import { runJobTorture } from '../test/mapreduce/support/job-torture.js'
import { churnFaults } from '../test/processes/support/churn-faults.js'
import { type FaultName, faultNames, faults } from '../test/processes/support/faults.js'
import { runTorture, type StallStats } from '../test/processes/support/torture.js'

const usage = `npm run torture -- [options]
  Injects one fault per round into real processes under load, while nodes join and leave. No acknowledged write may be lost.
  Every second round continuously takes and restores backups, and every fourth continuously moves shards.
  These rounds also take snapshots, and follow the keys.
  Every third round continuously compares the replicas. Every second cluster is archived.
  --rounds N        number of rounds (default 200)
  --seed S          seed that selects the faults (default: random, and printed)
  --only A,B        inject only these faults; nodes also join and leave if the list has any of ${Object.keys(churnFaults).join(', ')}
  --nodes N         initial members of each cluster (default 3, and 5 in every third cluster)
  --thread BOOLEAN  true runs every node on a worker thread, false none (default: the seed decides for each start)
  --default-timers  use an election timeout of 1000 ms instead of 250 ms, to measure write stalls
  --faults-only     no backups, archives, moves or replica checks during the faults, so every write stall is measured
  --jobs N          instead of the rounds, kill nodes N times while they run jobs
  --json            print the summary as JSON
faults:
${faultNames.map((name) => `  ${name.padEnd(18)} ${faults[name].hazards}`).join('\n')}`

function parseCount(text: string | undefined, name: string, fallback: number): number {
  if (text === undefined) return fallback
  const value = Number(text)
  if (!Number.isSafeInteger(value) || value < 0)
    throw new RangeError(`Expected --${name} to be a non-negative integer, got "${text}"`)
  return value
}

function formatStalls({ count, p50Ms, p99Ms, mostMs }: StallStats): string {
  return count === 0 ? 'none measured' : `p50 ${p50Ms} ms, p99 ${p99Ms} ms, max ${mostMs} ms (${count} samples)`
}

async function main(): Promise<number> {
  const { values } = parseArgs({
    options: {
      rounds: { type: 'string' },
      seed: { type: 'string' },
      only: { type: 'string' },
      nodes: { type: 'string' },
      thread: { type: 'string' },
      'default-timers': { type: 'boolean', default: false },
      'faults-only': { type: 'boolean', default: false },
      jobs: { type: 'string' },
      json: { type: 'boolean', default: false },
      help: { type: 'boolean', default: false },
    },
  })
  const print = (text: string) => process.stdout.write(`${text}\n`)
  if (values.help) {
    print(usage)
    return 0
  }
  const seed = parseCount(values.seed, 'seed', Math.floor(Math.random() * 2 ** 32))
  const rounds = parseCount(values.rounds, 'rounds', 200)
  const only = values.only?.split(',') ?? faultNames
  for (const name of only) if (!(name in faults)) throw new RangeError(`Unknown fault "${name}" in --only`)
  const { thread } = values
  if (thread !== undefined && thread !== 'true' && thread !== 'false')
    throw new RangeError(`Expected --thread to be true or false, got "${thread}"`)
  if (thread !== undefined && values.jobs !== undefined) throw new RangeError('--thread does not apply to --jobs')
  if (values['faults-only'] && values.jobs !== undefined) throw new RangeError('--faults-only does not apply to --jobs')
  if (!values.json) print(`seed ${seed}`)
  if (values.jobs !== undefined) {
    const kills = parseCount(values.jobs, 'jobs', 0)
    const { violations, ...done } = await runJobTorture({ seed, kills, log: values.json ? () => {} : print })
    print(JSON.stringify({ ...done, violations }, null, 2))
    return violations.length === 0 ? 0 : 1
  }
  const summary = await runTorture({
    seed,
    rounds,
    only: only as FaultName[],
    defaultTimers: values['default-timers'],
    ...(values['faults-only'] ? {} : { backupEvery: 2, archiveEvery: 2, moveEvery: 4, checkEvery: 3 }),
    ...(values.nodes === undefined ? {} : { size: parseCount(values.nodes, 'nodes', 3) }),
    ...(thread === undefined ? {} : { thread: thread === 'true' }),
    onRound: (round, fault, seconds) => {
      if (!values.json) print(`${String(round + 1).padStart(4)}/${rounds} ${fault.padEnd(30)} ${seconds.toFixed(1)} s`)
    },
  })
  if (values.json) print(JSON.stringify(summary, null, 2))
  else {
    print(`${summary.rounds} rounds in ${summary.seconds.toFixed(0)} s: ${JSON.stringify(summary.faults)}`)
    for (const fault of summary.leftOut) print(`NOT RUN: ${fault}`)
    const verdict = summary.violations.length === 0 ? '; every history is linearizable' : ''
    print(`${summary.operations} operations, ${summary.unknownOutcomes} of unknown outcome${verdict}`)
    const { workerThread, callingThread } = summary.starts
    print(`${workerThread} nodes started on a worker thread, ${callingThread} in the calling thread`)
    print(`${summary.transactions} transactions committed`)
    print(`${summary.backups.taken} backups taken and restored, ${summary.backups.failed} aborted by faults`)
    print(`${summary.archives.restored} restore points checked, ${summary.archives.outages} outages of the destination`)
    print(`${summary.snapshots.taken} snapshots checked, ${summary.snapshots.failed} failed or lost`)
    print(`${summary.moves.done} shards moved, ${summary.moves.failed} moves timed out`)
    print(`checks of the replicas: ${JSON.stringify(summary.checks)}`)
    print(`damaged files: ${JSON.stringify(summary.damages)}`)
    print(`writes held up by SIGKILL of a leader: ${formatStalls(summary.heldUp.killed)}`)
    print(`writes held up by closing a leader:    ${formatStalls(summary.heldUp.closed)}`)
    print(`${summary.violations.length} violations`)
    for (const { round, fault, message } of summary.violations)
      print(`round ${round + 1} (${fault}, seed ${seed}): ${message}`)
  }
  return summary.violations.length === 0 ? 0 : 1
}

main().then(
  (exitCode) => {
    // Exit explicitly: after the proxies have reset connections, Node.js occasionally spins while cleaning up its
    // handles.
    process.exit(exitCode)
  },
  (error: unknown) => {
    process.stderr.write(`${error instanceof Error ? error.stack : String(error)}\n${usage}\n`)
    process.exitCode = 2
  },
)
