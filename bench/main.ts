/**
 * `npm run bench`: measures puts and linearizable gets on a three-node quorate cluster, optionally alternating with
 * etcd and Redis. See bench/README.md for the method, pitfalls and results.
 *
 * 1. All systems stay running and warm, and alternate cell by cell (A B A B …). Only one is under load at a time.
 * 2. Progress goes to stderr. The table goes to stdout, followed with `--json` by one line of JSON.
 * 3. No process outlives the run.
 */

import { randomBytes } from 'node:crypto'
import { loadavg } from 'node:os'
import { setTimeout as sleep } from 'node:timers/promises'
import { Workspace } from '../scripts/workspace.js'
import { formatBank, measureBank } from './bank/run.js'
import { buildCommit } from './builds.js'
import { formatBusy } from './busy/report.js'
import { measureBusy } from './busy/run.js'
import { compareCommits, formatComparison, slowerRows } from './compare.js'
import { measureContention, measureOverload } from './contention/run.js'
import { measureCheckpoints } from './copies.js'
import { type ClusterCosts, countCosts, formatCosts } from './cost.js'
import { formatFaults } from './faults/report.js'
import { measureFaults } from './faults/run.js'
import { formatGrowth, measureGrowth } from './growth.js'
import { measureIdleGroups } from './idle.js'
import { measureIndexes } from './indexes/run.js'
import { formatLatencies, measureLatencies } from './latency.js'
import type { CellOptions, CellResult, OperationName } from './load.js'
import { describeMove, measureMoves } from './moves.js'
import { describeNodes, measureNodes } from './nodes.js'
import {
  type BenchOptions,
  type BusyPart,
  type FaultName,
  type GrowthName,
  type Peer,
  parseOptions,
  usage,
} from './options.js'
import { formatQueue, measureQueue } from './queue/run.js'
import { alignColumns, formatTable, type Measurement, makeReport } from './report.js'
import { formatReports, measureReports } from './reports/run.js'
import { measureScans } from './scans.js'
import { measureSnapshots } from './snapshot.js'
import { soak } from './soak.js'
import { etcdSystem, findProgram, type LoadSource, quorateSystem, redisSystem, type System } from './systems.js'
import { formatTables, measureTables } from './tables.js'
import { measureTransfers } from './transfer.js'
import { measureWaiters } from './waiters.js'
import { formatYcsb, measureYcsb } from './ycsb/run.js'

/** The pause after each cell, in which pending writes reach the disk. */
const cooldownMs = 500

const peerPrograms = {
  etcd: { program: 'etcd', debianPackage: 'etcd-server', system: etcdSystem },
  etcd3: {
    program: 'etcd',
    debianPackage: 'etcd-server',
    system: (workspace: Workspace, program: string) => etcdSystem(workspace, program, 'etcd3'),
  },
  redis: { program: 'redis-server', debianPackage: 'redis-server', system: redisSystem },
} as const satisfies Record<Peer, unknown>

function progress(line: string): void {
  process.stderr.write(`${line}\n`)
}

/** Starts a system and warms it up under load, so that no server is measured before its JIT compiler has settled. */
async function startWarm(system: System, { settleSeconds }: BenchOptions): Promise<readonly LoadSource[]> {
  progress(`${system.name}: writing the keys, then warming up for ${settleSeconds} s per client`)
  const sources = await system.start()
  await sources[0]!.process.call('preload')
  for (const { process } of sources) {
    for (const operation of ['put', 'get'] as const) {
      await process.call<CellResult>('measure', {
        operation,
        callers: 64,
        warmUpMs: 0,
        durationMs: settleSeconds * 500,
      } satisfies CellOptions)
    }
  }
  return sources
}

async function measureCell(
  system: System,
  source: LoadSource,
  op: OperationName,
  callers: number,
  options: BenchOptions,
): Promise<Measurement> {
  const cell: CellOptions = {
    operation: op,
    callers,
    warmUpMs: options.warmUpSeconds * 1000,
    durationMs: options.seconds * 1000,
  }
  const logWritesBefore = await system.logWrites()
  const result = await source.process.call<CellResult>('measure', cell)
  const logWritesAfter = await system.logWrites()
  // The servers' counters include the warm-up, so scale them to the measured interval.
  const share = options.seconds / (options.seconds + options.warmUpSeconds)
  const logWrites = logWritesBefore === undefined ? undefined : (logWritesAfter! - logWritesBefore) * share
  progress(
    `${source.system} ${op} ${callers}: ${Math.round(result.opsPerSecond)} ops/s, p50 ${result.p50Ms.toFixed(2)} ms, p99 ${result.p99Ms.toFixed(2)} ms`,
  )
  await sleep(cooldownMs)
  return { system: source.system, op, callers, logWrites, ...result }
}

function programOf(peer: Peer): string {
  const { program, debianPackage } = peerPrograms[peer]
  const path = findProgram(program)
  if (path === undefined)
    throw new Error(
      `${program} was not found on the PATH. Install it first (on Debian: apt-get install ${debianPackage}).`,
    )
  return path
}

async function run(options: BenchOptions): Promise<void> {
  const programs = options.peers.map((peer) => ({ peer, path: programOf(peer) }))
  const workspace = new Workspace('quorate-bench')
  try {
    const systems: System[] = [await quorateSystem(workspace, options.groups)]
    if (options.secured)
      systems.push(
        await quorateSystem(workspace, options.groups, { name: 'secured', secret: randomBytes(32).toString('hex') }),
      )
    for (const name of options.commits)
      systems.push(await quorateSystem(workspace, options.groups, { name, build: await buildCommit(name, progress) }))
    for (const { peer, path } of programs) systems.push(await peerPrograms[peer].system(workspace, path))
    if (options.waiters !== undefined) {
      const rows = await measureWaiters(workspace, systems, options, progress)
      console.log(alignColumns(rows).join('\n'))
      if (options.json) console.log(JSON.stringify(rows))
      return
    }
    const cells =
      (2 * systems.length - programs.length) * options.operations.length * options.callers.length * options.rounds
    progress(
      `${cells} cells, about ${Math.ceil((cells * (options.seconds + options.warmUpSeconds + cooldownMs / 1000) + (1 + systems.length) * options.settleSeconds) / 60)} minutes; load average before the start: ${loadavg()[0]!.toFixed(2)}`,
    )
    const measurements: Measurement[] = []
    const sources: { system: System; source: LoadSource }[] = []
    for (const system of systems)
      for (const source of await startWarm(system, options)) sources.push({ system, source })
    for (let round = 0; round < options.rounds; round++) {
      for (const op of options.operations) {
        for (const callers of options.callers) {
          for (const { system, source } of sources)
            measurements.push(await measureCell(system, source, op, callers, options))
        }
      }
    }
    for (const system of systems) await system.stop()
    const report = makeReport(measurements)
    console.log(formatTable(measurements, report, options.seconds))
    if (options.json) console.log(JSON.stringify(report))
  } finally {
    await workspace.close()
  }
}

async function runYcsb(options: BenchOptions): Promise<void> {
  const program = options.alone ? null : programOf('etcd')
  const workspace = new Workspace('quorate-bench')
  try {
    progress(`load average before the start: ${loadavg()[0]!.toFixed(2)}`)
    const report = await measureYcsb(workspace, program, options, progress)
    console.log(formatYcsb(report))
    if (options.json) console.log(JSON.stringify(report))
  } finally {
    await workspace.close()
  }
}

async function runBesideEtcd<Rows>(
  options: BenchOptions,
  measure: (...all: Parameters<typeof measureBank>) => Promise<Rows>,
  format: (rows: Rows) => string,
): Promise<void> {
  const program = options.alone ? null : programOf('etcd')
  const workspace = new Workspace('quorate-bench')
  try {
    progress(`load average before the start: ${loadavg()[0]!.toFixed(2)}`)
    const rows = await measure(workspace, program, options, progress)
    console.log(format(rows))
    if (options.json) console.log(JSON.stringify(rows))
  } finally {
    await workspace.close()
  }
}

async function runAlone(options: BenchOptions, measure: typeof measureContention): Promise<void> {
  const format = (rows: string[][]) => alignColumns(rows).join('\n')
  await runBesideEtcd({ ...options, alone: true }, (workspace) => measure(workspace, options, progress), format)
}

async function runComparison(options: BenchOptions): Promise<void> {
  const measure = async (workspace: Workspace) => {
    const comparison = await compareCommits(workspace, options, progress)
    if (slowerRows(comparison).length > 0) process.exitCode = 1
    return comparison
  }
  await runBesideEtcd({ ...options, alone: true }, measure, formatComparison)
}

async function runQueue(options: BenchOptions): Promise<void> {
  const program = options.alone ? null : programOf('redis')
  const workspace = new Workspace('quorate-bench')
  try {
    progress(`load average before the start: ${loadavg()[0]!.toFixed(2)}`)
    const rows = await measureQueue(workspace, program, options, progress)
    console.log(formatQueue(rows))
    if (options.json) console.log(JSON.stringify(rows))
  } finally {
    await workspace.close()
  }
}

async function runFaults(names: readonly FaultName[], { alone, rounds, json }: BenchOptions): Promise<void> {
  const program = alone ? null : programOf('etcd')
  const workspace = new Workspace('quorate-bench')
  try {
    progress(`load average before the start: ${loadavg()[0]!.toFixed(2)}`)
    const report = await measureFaults(workspace, program, { names, rounds }, progress)
    console.log(formatFaults(report))
    if (json) console.log(JSON.stringify(report))
  } finally {
    await workspace.close()
  }
}

async function runBusy(parts: readonly BusyPart[], options: BenchOptions): Promise<void> {
  const workspace = new Workspace('quorate-bench')
  try {
    progress(`load average before the start: ${loadavg()[0]!.toFixed(2)}`)
    const report = await measureBusy(workspace, parts, options, progress)
    console.log(formatBusy(report))
    if (options.json) console.log(JSON.stringify(report))
  } finally {
    await workspace.close()
  }
}

async function runSoak(minutes: number, options: BenchOptions): Promise<void> {
  const workspace = new Workspace('quorate-bench')
  try {
    progress(`load average before the start: ${loadavg()[0]!.toFixed(2)}; writing ${options.keys} keys`)
    const samples = await soak(workspace, {
      minutes,
      keys: options.keys,
      onKeys: () => progress('keys written'),
      onSample: ({
        minute,
        putsPerSecond,
        getsPerSecond,
        ownMegabytes,
        mappedMegabytes,
        heapMegabytes,
        externalMegabytes,
      }) =>
        console.log(
          `${minute.toFixed(1).padStart(5)} min: ${putsPerSecond} puts/s, ${getsPerSecond} gets/s; resident MiB ${ownMegabytes.join(' ')}, plus mapped files ${mappedMegabytes.join(' ')}; heap ${heapMegabytes.join(' ')}, external ${externalMegabytes.join(' ')}`,
        ),
    })
    if (options.json) console.log(JSON.stringify({ keys: options.keys, samples }))
  } finally {
    await workspace.close()
  }
}

async function runSnapshot(megabytes: number, options: BenchOptions): Promise<void> {
  const workspace = new Workspace('quorate-bench')
  try {
    progress(`load average before the start: ${loadavg()[0]!.toFixed(2)}`)
    const callers = options.callers.length === 1 ? options.callers[0]! : 64
    const rounds = await measureSnapshots(workspace, { megabytes, callers, rounds: options.rounds, progress })
    for (const { streamed, quiet, streamMs, streamedBytes } of rounds) {
      console.log(
        `with a snapshot of ${(streamedBytes / 2 ** 20).toFixed(0)} MiB in ${(streamMs / 1000).toFixed(1)} s: ${describeCell(streamed)}; without: ${describeCell(quiet)}; p99 ${(streamed.p99Ms / quiet.p99Ms).toFixed(2)} times`,
      )
    }
    if (options.json) console.log(JSON.stringify({ callers, rounds }))
  } finally {
    await workspace.close()
  }
}

async function runScans(options: BenchOptions): Promise<void> {
  const workspace = new Workspace('quorate-bench')
  try {
    progress(`load average before the start: ${loadavg()[0]!.toFixed(2)}`)
    const callers = options.callers.length === 1 ? options.callers[0]! : 4
    const rounds = await measureScans(workspace, { callers, rounds: options.rounds, seconds: options.seconds })
    for (const { beside, alone, puts } of rounds)
      console.log(
        `during ${describeCell(puts)}: ${describeCell(beside, 'scans')}, longest ${beside.maxMs.toFixed(0)} ms; alone: ${describeCell(alone, 'scans')}`,
      )
    if (options.json) console.log(JSON.stringify({ callers, rounds }))
  } finally {
    await workspace.close()
  }
}

async function runGrowth(names: readonly GrowthName[], options: BenchOptions): Promise<void> {
  const workspace = new Workspace('quorate-bench')
  try {
    progress(`load average before the start: ${loadavg()[0]!.toFixed(2)}`)
    const rows = await measureGrowth(workspace, names, progress)
    console.log(formatGrowth(rows))
    if (options.json) console.log(JSON.stringify(rows))
  } finally {
    await workspace.close()
  }
}

async function runCheckpoints(gigabytes: number, options: BenchOptions): Promise<void> {
  const workspace = new Workspace('quorate-bench')
  try {
    progress(`load average before the start: ${loadavg()[0]!.toFixed(2)}`)
    const costs = await measureCheckpoints(workspace, gigabytes, progress)
    const spread = (values: readonly number[]) => {
      const sorted = [...values].sort((one, other) => one - other)
      return `${sorted[sorted.length >> 1]!.toFixed(0)} ms (median), ${sorted.at(-1)!.toFixed(0)} ms (longest)`
    }
    console.log(`a checkpoint of ${gigabytes} GB: ${spread(costs.copyMs)}`)
    console.log(`a write of 4 MB: ${spread(costs.writeMs)} during checkpoints, ${spread(costs.quietWriteMs)} without`)
    console.log(
      `${costs.readMegabytes} MB read in ${costs.readSeconds.toFixed(1)} s; the checkpoint then had ${costs.ownMegabytes} MB of unshared files and had rewritten ${costs.rewrittenMegabytes} MB`,
    )
    if (options.json) console.log(JSON.stringify({ gigabytes, ...costs }))
  } finally {
    await workspace.close()
  }
}

async function runMoves(megabytes: number, options: BenchOptions): Promise<void> {
  const workspace = new Workspace('quorate-bench')
  try {
    const callers = options.callers.length === 1 ? options.callers[0]! : 64
    const moves = await measureMoves(workspace, { megabytes, callers, rounds: options.rounds, progress })
    for (const move of moves) console.log(describeMove(move))
    if (options.json) console.log(JSON.stringify({ callers, moves }))
  } finally {
    await workspace.close()
  }
}

async function runNodes(nodes: number, options: BenchOptions): Promise<void> {
  const workspace = new Workspace('quorate-bench')
  try {
    const cells = await measureNodes(workspace, { ...options, nodes, progress })
    console.log(describeNodes(cells))
    if (options.json) console.log(JSON.stringify({ cells }))
  } finally {
    await workspace.close()
  }
}

async function runCost(sizes: readonly number[], { json }: BenchOptions): Promise<void> {
  const clusters: ClusterCosts[] = []
  for (const nodes of sizes) {
    progress(`simulating ${nodes} nodes`)
    clusters.push(await countCosts(nodes))
  }
  console.log(formatCosts(clusters))
  if (json) console.log(JSON.stringify(clusters))
}

async function runLatency(roundTripsMs: readonly number[], { json }: BenchOptions): Promise<void> {
  const workspace = new Workspace('quorate-bench')
  try {
    progress(`load average before the start: ${loadavg()[0]!.toFixed(2)}`)
    const results = await measureLatencies(workspace, roundTripsMs, progress)
    console.log(formatLatencies(results))
    if (json) console.log(JSON.stringify(results))
  } finally {
    await workspace.close()
  }
}

async function runTables(megabytes: number, { rounds, json }: BenchOptions): Promise<void> {
  const workspace = new Workspace('quorate-bench')
  try {
    const costs = await measureTables(workspace.directory, { megabytes, rounds, progress })
    console.log(formatTables(costs))
    if (json) console.log(JSON.stringify({ megabytes, costs }))
  } finally {
    await workspace.close()
  }
}

function describeCell({ opsPerSecond, p50Ms, p99Ms }: CellResult, what = 'puts'): string {
  return `${Math.round(opsPerSecond)} ${what}/s, p50 ${p50Ms.toFixed(2)} ms, p99 ${p99Ms.toFixed(2)} ms`
}

async function runIdle(groups: number, options: BenchOptions): Promise<void> {
  const workspace = new Workspace('quorate-bench')
  try {
    const costs = await measureIdleGroups(workspace, groups, options.seconds)
    for (const { node, groupsLed, cpuPercent } of costs) {
      console.log(`node ${node}: leads ${groupsLed} of ${groups} idle groups, ${cpuPercent.toFixed(1)} % of a core`)
    }
    if (options.json) console.log(JSON.stringify({ groups, nodes: costs }))
  } finally {
    await workspace.close()
  }
}

async function runTransfers(transfers: number, options: BenchOptions): Promise<void> {
  const workspace = new Workspace('quorate-bench')
  try {
    const pausesMs = await measureTransfers(workspace, transfers)
    const at = (share: number) =>
      pausesMs[Math.min(Math.floor(pausesMs.length * share), pausesMs.length - 1)]!.toFixed(1)
    console.log(
      `writes held up by ${transfers} transfers of leadership: p50 ${at(0.5)} ms, p99 ${at(0.99)} ms, max ${at(1)} ms`,
    )
    if (options.json) console.log(JSON.stringify({ pausesMs }))
  } finally {
    await workspace.close()
  }
}

try {
  const options = parseOptions(process.argv.slice(2).filter((argument) => argument !== '--help'))
  if (process.argv.includes('--help')) console.log(usage)
  else if (options.compare) await runComparison(options)
  else if (options.ycsb) await runYcsb(options)
  else if (options.bank) await runBesideEtcd(options, measureBank, formatBank)
  else if (options.overload) await runAlone(options, measureOverload)
  else if (options.contention) await runAlone(options, measureContention)
  else if (options.indexes) await runAlone(options, measureIndexes)
  else if (options.reports) await runBesideEtcd(options, measureReports, formatReports)
  else if (options.queue) await runQueue(options)
  else if (options.faults !== undefined) await runFaults(options.faults, options)
  else if (options.busy !== undefined) await runBusy(options.busy, options)
  else if (options.soakMinutes !== undefined) await runSoak(options.soakMinutes, options)
  else if (options.checkpointGigabytes !== undefined) await runCheckpoints(options.checkpointGigabytes, options)
  else if (options.movesMegabytes !== undefined) await runMoves(options.movesMegabytes, options)
  else if (options.nodes !== undefined) await runNodes(options.nodes, options)
  else if (options.costNodes !== undefined) await runCost(options.costNodes, options)
  else if (options.roundTripsMs !== undefined) await runLatency(options.roundTripsMs, options)
  else if (options.growth !== undefined) await runGrowth(options.growth, options)
  else if (options.tablesMegabytes !== undefined) await runTables(options.tablesMegabytes, options)
  else if (options.scans) await runScans(options)
  else if (options.snapshotMegabytes !== undefined) await runSnapshot(options.snapshotMegabytes, options)
  else if (options.transfers !== undefined) await runTransfers(options.transfers, options)
  else if (options.idleGroups === undefined) await run(options)
  else await runIdle(options.idleGroups, options)
} catch (error) {
  console.error(error instanceof Error ? error : String(error))
  process.exitCode = 1
}
