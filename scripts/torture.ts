/**
 * `npm run torture`: faults against real processes on real disks and sockets, under load, while nodes come and go;
 * prints what was done, and every violation. Exit code 1 when there was one.
 */
import { parseArgs } from 'node:util'
import { runJobTorture } from '../test/mapreduce/support/job-torture.js'
import { type FaultName, faultNames, faults } from '../test/processes/support/faults.js'
import { runTorture, type Waits } from '../test/processes/support/torture.js'
import { turnoverFaults } from '../test/processes/support/turnover-faults.js'

const usage = `npm run torture -- [options]
  Real processes under load, one fault a round, while nodes join and leave. What was acknowledged must stay.
  In every other round backups are taken all the time, and restored; in every fourth shards move all the time.
  --rounds N   rounds of one fault each (default 200)
  --seed S     draws the faults; printed when not given
  --only A,B   only these faults; nodes come and go beside them when one is ${Object.keys(turnoverFaults).join(', ')}
  --nodes N    founders of each cluster (default 3, and 5 in every third)
  --default-timers  an election timeout of 1000 ms, not 250: to measure how long writes are held up
  --jobs N     N kills of nodes while they run jobs, in place of the rounds
  --json       print the summary as JSON, last
faults:
${faultNames.map((name) => `  ${name.padEnd(18)} ${faults[name].hazards}`).join('\n')}`

function wholeNumber(text: string | undefined, name: string, fallback: number): number {
  if (text === undefined) return fallback
  const value = Number(text)
  if (!Number.isSafeInteger(value) || value < 0) throw new RangeError(`--${name} takes a whole number, not ${text}`)
  return value
}

function waits({ count, p50Ms, p99Ms, mostMs }: Waits): string {
  return count === 0 ? 'none measured' : `p50 ${p50Ms} ms, p99 ${p99Ms} ms, most ${mostMs} ms (${count} times)`
}

async function main(): Promise<number> {
  const { values } = parseArgs({
    options: {
      rounds: { type: 'string' },
      seed: { type: 'string' },
      only: { type: 'string' },
      nodes: { type: 'string' },
      'default-timers': { type: 'boolean', default: false },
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
  const seed = wholeNumber(values.seed, 'seed', Math.floor(Math.random() * 2 ** 32))
  const rounds = wholeNumber(values.rounds, 'rounds', 200)
  const only = values.only?.split(',') ?? faultNames
  for (const name of only) if (!(name in faults)) throw new RangeError(`there is no fault ${name}`)
  if (!values.json) print(`seed ${seed}`)
  if (values.jobs !== undefined) {
    const kills = wholeNumber(values.jobs, 'jobs', 0)
    const { violations, ...done } = await runJobTorture({ seed, kills, tell: values.json ? () => {} : print })
    print(JSON.stringify({ ...done, violations }, null, 2))
    return violations.length === 0 ? 0 : 1
  }
  const summary = await runTorture({
    seed,
    rounds,
    only: only as FaultName[],
    defaultTimers: values['default-timers'],
    backupEvery: 2,
    moveEvery: 4,
    ...(values.nodes === undefined ? {} : { size: wholeNumber(values.nodes, 'nodes', 3) }),
    onRound: (round, fault, seconds) => {
      if (!values.json) print(`${String(round + 1).padStart(4)}/${rounds} ${fault.padEnd(30)} ${seconds.toFixed(1)} s`)
    },
  })
  if (values.json) print(JSON.stringify(summary, null, 2))
  else {
    print(`${summary.rounds} rounds in ${summary.seconds.toFixed(0)} s: ${JSON.stringify(summary.faults)}`)
    for (const fault of summary.leftOut) print(`NOT RUN: ${fault}`)
    print(
      `${summary.operations} operations, ${summary.unknownOutcomes} of unknown outcome; every history linearizable: ${summary.violations.length === 0}`,
    )
    print(`${summary.backups.taken} backups taken and restored, ${summary.backups.failed} ended by faults`)
    print(`${summary.moves.done} shards moved, ${summary.moves.failed} not in time`)
    print(`writes held up by SIGKILL of a leader: ${waits(summary.heldUp.killed)}`)
    print(`writes held up by closing a leader:    ${waits(summary.heldUp.closed)}`)
    print(`${summary.violations.length} violations`)
    for (const { round, fault, message } of summary.violations)
      print(`round ${round + 1} (${fault}, seed ${seed}): ${message}`)
  }
  return summary.violations.length === 0 ? 0 : 1
}

main().then(
  (exitCode) => {
    // Now and then Node.js does not come to an end by itself after the proxies have reset connections: it spins while
    // it cleans up its handles.
    process.exit(exitCode)
  },
  (error: unknown) => {
    process.stderr.write(`${error instanceof Error ? error.stack : String(error)}\n${usage}\n`)
    process.exitCode = 2
  },
)
