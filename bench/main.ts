/**
 * `npm run bench`: measures puts and linearizable gets on a three-node quorate cluster, optionally alternating with
 * etcd and Redis. See bench/README.md for the method, pitfalls and results.
 *
 * 1. All systems stay running and warm, and alternate cell by cell (A B A B …). Only one is under load at a time.
 * 2. Progress goes to stderr. The versions and the table go to stdout, followed with `--json` by one line of JSON.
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
import { measureCpu } from './cpu.js'
import { formatFaults } from './faults/report.js'
import { measureFaults } from './faults/run.js'
import { measureFirstCalls } from './first-calls.js'
import { formatGrowth, measureGrowth } from './growth.js'
import { measureIdleGroups } from './idle.js'
import { measureIndexes } from './indexes/run.js'
import { formatLatencies, measureLatencies } from './latency.js'
import type { CellOptions, CellResult, OperationName } from './load.js'
import { describeMove, measureMoves } from './moves.js'
import { describeNodes, measureNodes } from './nodes.js'
import { type BenchOptions, type Peer, parseOptions, usage } from './options.js'
import { formatQueue, measureQueue } from './queue/run.js'
import { alignColumns, formatTable, type Measurement, makeReport } from './report.js'
import { formatReports, measureReports } from './reports/run.js'
import { measureScans } from './scans.js'
import { measureSnapshots } from './snapshot.js'
import { soak } from './soak.js'
import { etcdSystem, type LoadSource, type QuorateOptions, quorateSystem, redisSystem, type System } from './systems.js'
import { formatTables, measureTables } from './tables.js'
import { measureTransfers } from './transfer.js'
import { reportNode, usePackages, useProgram, versions } from './versions.js'
import { measureWaiters } from './waiters.js'
import { formatYcsb, measureYcsb } from './ycsb/run.js'

/** The pause after each cell, in which pending writes reach the disk. */
const cooldownMs = 500

/** The results of a benchmark, as text and as the fields of its JSON. */
interface Output {
  readonly text: string
  readonly json: object
}

type CreateSystem = (workspace: Workspace) => Promise<System>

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
  await sleep(cooldownMs)
  return { system: source.system, op, callers, logWrites, ...result }
}

/** Finds the peer's programs and packages at once, so that a missing one is reported before anything is measured. */
function peerSystem(peer: Peer, { waiters, operations }: BenchOptions): CreateSystem {
  const program = useProgram(peer === 'redis' ? 'redis-server' : 'etcd')
  if (peer === 'etcd3') usePackages('etcd3')
  if (peer !== 'redis') return (workspace) => etcdSystem(workspace, program, peer)
  if (waiters !== undefined || operations.includes('lock')) usePackages('redlock', 'ioredis')
  return (workspace) => redisSystem(workspace, program)
}

/** The current code, and then the systems that take turns with it. */
async function selectSystems(options: BenchOptions): Promise<CreateSystem[]> {
  const peers = options.peers.map((peer) => peerSystem(peer, options))
  const own: QuorateOptions[] = [{}]
  if (options.secured) own.push({ name: 'secured', secret: randomBytes(32).toString('hex') })
  for (const name of options.commits) own.push({ name, build: await buildCommit(name, progress) })
  return [...own.map((each) => (workspace: Workspace) => quorateSystem(workspace, options.groups, each)), ...peers]
}

async function runCells(workspace: Workspace, options: BenchOptions): Promise<Output> {
  const creators = await selectSystems(options)
  const running: { create: CreateSystem; system: System; sources: readonly LoadSource[] }[] = []
  for (const create of creators) {
    const system = await create(workspace)
    running.push({ create, system, sources: await startWarm(system, options) })
  }
  const measurements: Measurement[] = []
  const add = (cell: Measurement) => {
    measurements.push(cell)
    progress(`${cell.system} ${cell.op} ${cell.callers}: ${describeCell(cell, 'ops')}`)
  }
  for (let round = 0; round < options.rounds; round++)
    for (const op of options.operations)
      for (const callers of options.callers)
        for (const { system, sources } of running)
          for (const source of sources) add(await measureCell(system, source, op, callers, options))
  if (options.callers.includes(1) && options.operations.includes('put'))
    for (let round = 0; round < options.rounds; round++)
      for (const { create, sources } of running)
        for (const cell of await measureFirstCalls(sources[0]!, create)) add(cell)
  for (const { system } of running) await system.stop()
  const report = makeReport(measurements)
  return { text: formatTable(measurements, report, options.seconds), json: report }
}

async function runWaiters(workspace: Workspace, options: BenchOptions): Promise<Output> {
  const systems: System[] = []
  for (const create of await selectSystems(options)) systems.push(await create(workspace))
  return table(await measureWaiters(workspace, systems, options, progress))
}

async function runComparison(workspace: Workspace, options: BenchOptions): Promise<Output> {
  const comparison = await compareCommits(workspace, options, progress)
  if (slowerRows(comparison).length > 0) process.exitCode = 1
  return output(comparison, formatComparison)
}

async function runQueue(workspace: Workspace, options: BenchOptions): Promise<Output> {
  const program = options.alone ? null : useProgram('redis-server')
  if (program !== null) usePackages('bullmq', 'ioredis')
  return output(await measureQueue(workspace, program, options, progress), formatQueue)
}

async function runSoak(workspace: Workspace, minutes: number, { keys }: BenchOptions): Promise<Output> {
  progress(`writing ${keys} keys`)
  const samples = await soak(workspace, {
    minutes,
    keys,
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
  return { text: `${samples.length} samples`, json: { keys, samples } }
}

async function runSnapshot(workspace: Workspace, megabytes: number, options: BenchOptions): Promise<Output> {
  const callers = options.callers.length === 1 ? options.callers[0]! : 64
  const rounds = await measureSnapshots(workspace, { megabytes, callers, rounds: options.rounds, progress })
  const lines = rounds.map(
    ({ streamed, quiet, streamMs, streamedBytes }) =>
      `with a snapshot of ${(streamedBytes / 2 ** 20).toFixed(0)} MiB in ${(streamMs / 1000).toFixed(1)} s: ${describeCell(streamed)}; without: ${describeCell(quiet)}; p99 ${(streamed.p99Ms / quiet.p99Ms).toFixed(2)} times`,
  )
  return { text: lines.join('\n'), json: { callers, rounds } }
}

async function runScans(workspace: Workspace, options: BenchOptions): Promise<Output> {
  const callers = options.callers.length === 1 ? options.callers[0]! : 4
  const rounds = await measureScans(workspace, { callers, rounds: options.rounds, seconds: options.seconds })
  const lines = rounds.map(
    ({ beside, alone, puts }) =>
      `during ${describeCell(puts)}: ${describeCell(beside, 'scans')}, longest ${beside.maxMs.toFixed(0)} ms; alone: ${describeCell(alone, 'scans')}`,
  )
  return { text: lines.join('\n'), json: { callers, rounds } }
}

async function runCheckpoints(workspace: Workspace, gigabytes: number): Promise<Output> {
  const costs = await measureCheckpoints(workspace, gigabytes, progress)
  const spread = (values: readonly number[]) => {
    const sorted = [...values].sort((one, other) => one - other)
    return `${sorted[sorted.length >> 1]!.toFixed(0)} ms (median), ${sorted.at(-1)!.toFixed(0)} ms (longest)`
  }
  const lines = [
    `a checkpoint of ${gigabytes} GB: ${spread(costs.copyMs)}`,
    `a write of 4 MB: ${spread(costs.writeMs)} during checkpoints, ${spread(costs.quietWriteMs)} without`,
    `${costs.readMegabytes} MB read in ${costs.readSeconds.toFixed(1)} s; the checkpoint then had ${costs.ownMegabytes} MB of unshared files and had rewritten ${costs.rewrittenMegabytes} MB`,
  ]
  return { text: lines.join('\n'), json: { gigabytes, ...costs } }
}

async function runMoves(workspace: Workspace, megabytes: number, options: BenchOptions): Promise<Output> {
  const callers = options.callers.length === 1 ? options.callers[0]! : 64
  const moves = await measureMoves(workspace, { megabytes, callers, rounds: options.rounds, progress })
  return { text: moves.map(describeMove).join('\n'), json: { callers, moves } }
}

async function runNodes(workspace: Workspace, nodes: number, options: BenchOptions): Promise<Output> {
  const cells = await measureNodes(workspace, { ...options, nodes, progress })
  return { text: describeNodes(cells), json: { cells } }
}

async function runCost(sizes: readonly number[]): Promise<Output> {
  const clusters: ClusterCosts[] = []
  for (const nodes of sizes) {
    progress(`simulating ${nodes} nodes`)
    clusters.push(await countCosts(nodes))
  }
  return output(clusters, formatCosts)
}

async function runTables(workspace: Workspace, megabytes: number, { rounds }: BenchOptions): Promise<Output> {
  const costs = await measureTables(workspace.directory, { megabytes, rounds, progress })
  return { text: formatTables(costs), json: { megabytes, costs } }
}

async function runIdle(workspace: Workspace, groups: number, { seconds }: BenchOptions): Promise<Output> {
  const nodes = await measureIdleGroups(workspace, groups, seconds)
  const lines = nodes.map(
    ({ node, groupsLed, cpuPercent }) =>
      `node ${node}: leads ${groupsLed} of ${groups} idle groups, ${cpuPercent.toFixed(1)} % of a core`,
  )
  return { text: lines.join('\n'), json: { groups, nodes } }
}

async function runTransfers(workspace: Workspace, transfers: number): Promise<Output> {
  const pausesMs = await measureTransfers(workspace, transfers)
  const at = (share: number) => pausesMs[Math.min(Math.floor(pausesMs.length * share), pausesMs.length - 1)]!.toFixed(1)
  const text = `writes held up by ${transfers} transfers of leadership: p50 ${at(0.5)} ms, p99 ${at(0.99)} ms, max ${at(1)} ms`
  return { text, json: { pausesMs } }
}

function describeCell({ opsPerSecond, p50Ms, p99Ms }: CellResult, what = 'puts'): string {
  return `${Math.round(opsPerSecond)} ${what}/s, p50 ${p50Ms.toFixed(2)} ms, p99 ${p99Ms.toFixed(2)} ms`
}

function output<Result extends object>(result: Result, format: (result: Result) => string): Output {
  return { text: format(result), json: Array.isArray(result) ? { rows: result } : result }
}

function table(rows: string[][]): Output {
  return output(rows, () => alignColumns(rows).join('\n'))
}

async function runSelected(workspace: Workspace, options: BenchOptions): Promise<Output> {
  const etcd = () => (options.alone ? null : useProgram('etcd'))
  const { faults, busy, growth, roundTripsMs, rounds } = options
  if (options.compare) return runComparison(workspace, options)
  if (options.ycsb) return output(await measureYcsb(workspace, etcd(), options, progress), formatYcsb)
  if (options.bank) return output(await measureBank(workspace, etcd(), options, progress), formatBank)
  if (options.overload) return table(await measureOverload(workspace, options, progress))
  if (options.contention) return table(await measureContention(workspace, options, progress))
  if (options.indexes) return table(await measureIndexes(workspace, options, progress))
  if (options.cpu) return table(await measureCpu(workspace, options, progress))
  if (options.reports) return output(await measureReports(workspace, etcd(), options, progress), formatReports)
  if (options.queue) return runQueue(workspace, options)
  if (faults) return output(await measureFaults(workspace, etcd(), { names: faults, rounds }, progress), formatFaults)
  if (busy) return output(await measureBusy(workspace, busy, options, progress), formatBusy)
  if (options.soakMinutes !== undefined) return runSoak(workspace, options.soakMinutes, options)
  if (options.checkpointGigabytes !== undefined) return runCheckpoints(workspace, options.checkpointGigabytes)
  if (options.movesMegabytes !== undefined) return runMoves(workspace, options.movesMegabytes, options)
  if (options.nodes !== undefined) return runNodes(workspace, options.nodes, options)
  if (options.costNodes) return runCost(options.costNodes)
  if (roundTripsMs) return output(await measureLatencies(workspace, roundTripsMs, progress), formatLatencies)
  if (growth) return output(await measureGrowth(workspace, growth, progress), formatGrowth)
  if (options.tablesMegabytes !== undefined) return runTables(workspace, options.tablesMegabytes, options)
  if (options.scans) return runScans(workspace, options)
  if (options.snapshotMegabytes !== undefined) return runSnapshot(workspace, options.snapshotMegabytes, options)
  if (options.transfers !== undefined) return runTransfers(workspace, options.transfers)
  if (options.idleGroups !== undefined) return runIdle(workspace, options.idleGroups, options)
  return options.waiters ? runWaiters(workspace, options) : runCells(workspace, options)
}

async function run(options: BenchOptions): Promise<void> {
  reportNode()
  progress(`load average before the start: ${loadavg()[0]!.toFixed(2)}`)
  const workspace = new Workspace('quorate-bench')
  try {
    const { text, json } = await runSelected(workspace, options)
    console.log(text)
    if (options.json) console.log(JSON.stringify({ versions, ...json }))
  } finally {
    await workspace.close()
  }
}

try {
  const options = parseOptions(process.argv.slice(2).filter((argument) => argument !== '--help'))
  if (process.argv.includes('--help')) console.log(usage)
  else await run(options)
} catch (error) {
  console.error(error instanceof Error ? error : String(error))
  process.exitCode = 1
}
