/**
 * Runs a fault injection campaign against real processes. Each round injects one fault under load while nodes join and
 * leave. Every history is checked, no acknowledged write may ever be lost, and each cluster ends with equal replicas.
 *
 * Invariants:
 * 1. The same seed selects the same faults with the same parameters, and the same sequence of thread modes for each
 *    machine, although their effect on real processes varies from run to run.
 * 2. Only a node whose files were damaged or reverted in the same round may report corruption or be blamed by a check.
 * 3. A violation ends the campaign, and nothing is left behind.
 */

import { performance } from 'node:perf_hooks'
import { SeededRandom } from '../../../src/testing/seeded-random.js'
import { failureOf } from '../../support/conditions.js'
import { Archives, connectDestination } from './archives.js'
import { Backups } from './backups.js'
import { Checks } from './checks.js'
import { ensureHoldsAllGroups, maxNodes, minNodes, startChurn } from './churn.js'
import { churnFaults } from './churn-faults.js'
import { ColdKeys } from './cold-keys.js'
import type { DamageCounts, Fault, FaultContext } from './fault.js'
import { type FaultName, faultNames, faults } from './faults.js'
import { Ledger, Load } from './load.js'
import { machineFaults } from './machine-faults.js'
import { ProcessCluster } from './process-cluster.js'
import { ShardMoves } from './shard-moves.js'
import { Snapshots } from './snapshots.js'

export interface TortureOptions {
  readonly seed: number
  readonly rounds: number
  /** The faults to inject, all equally often. Default: all that this machine supports. */
  readonly only?: readonly FaultName[]
  /**
   * The number of initial members. Default 3, and 5 in every third cluster. Nodes join and leave only if `only`
   * includes a membership fault.
   */
  readonly size?: number
  /** The replicas of each group if no node joins or leaves. Default: one on every node. */
  readonly replicas?: number
  /**
   * Uses quorate's default timers. Default false, which uses `quickTimers`; the durations of some faults are chosen for
   * those.
   */
  readonly defaultTimers?: boolean
  /** Whether every node runs on a worker thread, or none. Default: the seed decides for each start of a process. */
  readonly thread?: boolean
  /** One of the node simulator's injected bugs, for every node. It needs `thread: false`. */
  readonly bug?: string
  /** The number of rounds after which the cluster is replaced by a new one. Default 40. */
  readonly roundsPerCluster?: number
  /**
   * Takes backups continuously in every nth round, starting with the first. Backups also stall writes, so leader
   * failover is timed only in the other rounds. Default: no backups.
   */
  readonly backupEvery?: number
  /** Archives every nth cluster, starting with the first, and restores points of each round. Default: no archives. */
  readonly archiveEvery?: number
  /** Moves shards continuously in every nth round, starting with the second. Default: no moves. */
  readonly moveEvery?: number
  /**
   * Compares the replicas continuously in every nth round, starting with the second, unless the round damages files.
   * Default: only at the end, and after damage.
   */
  readonly checkEvery?: number
  /** The mean pause between the operations of each worker, while no fault waits for the load. Default 5. */
  readonly pauseMs?: number
  readonly onRound?: (round: number, fault: string, seconds: number) => void
}

export interface StallStats {
  readonly count: number
  readonly p50Ms: number
  readonly p99Ms: number
  readonly mostMs: number
}

export interface TortureSummary {
  readonly seed: number
  readonly rounds: number
  readonly seconds: number
  /** The number of rounds of each fault. */
  readonly faults: Readonly<Record<string, number>>
  /** The faults that this machine does not support, each with the reason. */
  readonly leftOut: readonly string[]
  /** The number of process starts with the node on a worker thread, and with the node in the calling thread. */
  readonly starts: { readonly workerThread: number; readonly callingThread: number }
  readonly operations: number
  readonly unknownOutcomes: number
  /** The number of transactions that committed a write. */
  readonly transactions: number
  /** The number of backups that succeeded and were verified as a point in time, and the number that faults aborted. */
  readonly backups: { readonly taken: number; readonly failed: number }
  /** The same for snapshots, which are taken in all rounds that have backups, moves or checks. */
  readonly snapshots: { readonly taken: number; readonly failed: number }
  /** The numbers of restore points that were checked, and of outages of the archives' destinations. */
  readonly archives: { readonly restored: number; readonly outages: number }
  /** The numbers of shard moves that completed and that timed out. */
  readonly moves: { readonly done: number; readonly failed: number }
  /** The number of checks that ended with each outcome. */
  readonly checks: Readonly<Record<string, number>>
  readonly damages: Readonly<DamageCounts>
  /** How long writes stalled after a leader was killed or closed. */
  readonly heldUp: { readonly killed: StallStats; readonly closed: StallStats }
  readonly violations: readonly { readonly round: number; readonly fault: string; readonly message: string }[]
}

export async function runTorture(options: TortureOptions): Promise<TortureSummary> {
  const {
    seed,
    rounds,
    only = faultNames,
    roundsPerCluster = 40,
    backupEvery,
    moveEvery,
    checkEvery,
    onRound,
  } = options
  const random = new SeededRandom(seed, 'rounds')
  const startMs = performance.now()
  const counts: Record<string, number> = {}
  const heldUp = { killed: [] as number[], closed: [] as number[] }
  const leftOut = new Set<string>()
  const violations: { round: number; fault: string; message: string }[] = []
  let operations = 0
  let unknownOutcomes = 0
  let transactions = 0
  const backupCounts = { taken: 0, failed: 0 }
  const snapshotCounts = { taken: 0, failed: 0 }
  const archiveCounts = { restored: 0, outages: 0 }
  const moveCounts = { done: 0, failed: 0 }
  const checkCounts: Record<string, number> = {}
  const damages = { foundByRead: 0, foundByCheck: 0, discarded: 0, killsDuringRepair: 0 }
  const starts = { workerThread: 0, callingThread: 0 }
  let done = 0
  const hasChurn = only.some((name) => name in churnFaults)
  for (let epoch = 0; done < rounds && violations.length === 0; epoch++) {
    const size = options.size ?? (epoch % 3 === 2 ? 5 : 3)
    const needs = (what: Fault['needs']) => only.some((name) => (faults[name] as Fault).needs === what)
    const nextMode = threadModes(seed, epoch)
    const isArchived = options.archiveEvery !== undefined && epoch % options.archiveEvery === 0
    const cluster = await ProcessCluster.open({
      archiveTo: isArchived ? (directory) => connectDestination(directory, true) : undefined,
      size,
      bug: options.bug,
      chooseThread: (machine) => {
        const thread = options.thread ?? nextMode(machine)
        starts[thread ? 'workerThread' : 'callingThread']++
        return thread
      },
      // With fewer replicas than nodes, some nodes hold nothing until others leave.
      ...(hasChurn
        ? { machines: maxNodes, replicas: random.pick([minNodes, maxNodes]) }
        : { replicas: options.replicas ?? size }),
      // By default, shards are gathered and spread as nodes and groups come and go.
      groups: random.pick([undefined, 3, 4]),
      seed: seed + epoch,
      proxied: needs('links'),
      shortLogs: random.chance(0.5),
      defaultTimers: options.defaultTimers === true,
      smallDisk: needs('small-disk'),
      syncFaults: needs('sync-faults'),
    })
    try {
      const supported = only.filter((name) => {
        const { needs: need } = faults[name] as Fault
        const isUnsupported =
          (need === 'small-disk' && cluster.smallDisk === null) ||
          (need === 'sync-faults' && cluster.syncFaults === null)
        if (isUnsupported) leftOut.add(`${name}: ${need === 'small-disk' ? 'no permission to mount' : 'no C compiler'}`)
        return !isUnsupported
      })
      const ledger = new Ledger()
      const clients = await Promise.all([cluster.client(), cluster.client()])
      const checks = new Checks(clients[1], checkCounts)
      const coldKeys = new ColdKeys(new SeededRandom(seed, `cold keys of cluster ${epoch}`))
      // Every fault runs once before any is repeated.
      let deck: FaultName[] = []
      for (let round = 0; round < roundsPerCluster && done < rounds && violations.length === 0; round++) {
        if (deck.length === 0) deck = random.shuffle(supported)
        const name = deck.pop()!
        const fault: Fault = faults[name]
        let title: string = name
        const roundMs = performance.now()
        const load = new Load(
          clients.map(({ kv }) => kv),
          `round-${done}`,
          seed,
          () => cluster.describe(),
          options.pauseMs,
        )
        const backups =
          backupEvery !== undefined && done % backupEvery === 0
            ? new Backups({
                cluster,
                load,
                random: new SeededRandom(seed, `backups of round ${done}`),
                clients,
                ledger,
              })
            : null
        const archives = isArchived
          ? new Archives({ cluster, load, random: new SeededRandom(seed, `archive of round ${done}`), clients, ledger })
          : null
        const moves =
          moveEvery !== undefined && done % moveEvery === 1
            ? new ShardMoves(clients[1], new SeededRandom(seed, `moves of round ${done}`))
            : null
        const isDamage = fault.needs === 'cold-keys'
        const isChecked = checkEvery !== undefined && (done - 1) % checkEvery === 0 && !isDamage
        const isTimed = backups === null && archives === null && moves === null && !isChecked
        const snapshots = isTimed
          ? null
          : new Snapshots(
              load,
              `round-${done}/`,
              clients.map(({ kv }) => kv),
              new SeededRandom(seed, `snapshots of round ${done}`),
            )
        load.usesLeaseReads = !name.startsWith('kill')
        load.start()
        try {
          await load.progress(1)
          const context: FaultContext = {
            cluster,
            load,
            operator: clients[0],
            checks,
            coldKeys,
            damages,
            random: new SeededRandom(seed, `round ${done}`),
            recordStall: (how, ms) => {
              if (isTimed) heldUp[how].push(ms)
            },
          }
          if (isDamage) {
            ledger.add(await coldKeys.rewrite(clients[0].kv))
            await cluster.waitUntilHealthy()
          }
          if (hasChurn && fault.needs === 'small-disk') await ensureHoldsAllGroups(context, cluster.onSmallDisk)
          if (hasChurn && fault.needs === 'sync-faults') await ensureHoldsAllGroups(context, cluster.withSyncFaults)
          const churn =
            hasChurn && !(name in churnFaults) && !(name in machineFaults) && !isDamage
              ? startChurn({ cluster, random: new SeededRandom(seed, `beside round ${done}`) })
              : null
          if (churn !== null) title = `${name}, ${churn.name}`
          const prepared = Promise.resolve(fault.prepare?.(context))
          // Wait for both even if one fails, because the other still controls processes.
          const work = [prepared.then(() => fault.run(context)), churn?.done]
          const ended = Promise.allSettled(work)
          const ends = await Promise.allSettled([
            ...work,
            backups?.during(ended),
            archives?.during(ended),
            prepared.then(() => snapshots?.during(ended)),
            moves?.during(ended, load),
            isChecked && checks.during(ended, load),
          ])
          for (const end of ends) if (end.status === 'rejected') throw end.reason
          await cluster.waitUntilHealthy()
          await load.progress()
          // A membership change may have removed the target group of the move.
          if (!hasChurn) await moves?.finishLast()
          await backups?.takeLast()
          await archives?.catchUp()
          await load.stop()
          await archives?.check()
          ledger.add(await load.check([backups, snapshots, archives].flatMap((copies) => copies?.contents ?? [])))
          await snapshots?.checkFollower()
          const unexplained = cluster.takeCorruptions().find(({ node }) => node !== checks.damagedNode)
          if (unexplained)
            throw new Error(`${unexplained.node} reported corruption without damage: ${unexplained.message}`)
          checks.damagedNode = null
          if (round % 10 === 9) await ledger.check(clients[0].kv)
        } catch (error) {
          // A wait that times out must not hide a lost write that the load has noticed meanwhile.
          const errors = new Set([error, (await failureOf(load.stop())) ?? error])
          violations.push({
            round: done,
            fault: title,
            message: [...errors].map((each) => (each instanceof Error && each.stack) || String(each)).join('\n'),
          })
        }
        snapshots?.close()
        snapshotCounts.taken += snapshots?.contents.length ?? 0
        snapshotCounts.failed += snapshots?.failed ?? 0
        operations += load.history.operations.length
        unknownOutcomes += load.history.operations.filter(({ result }) => result === 'unknown').length
        transactions += load.transactions.commits
        backupCounts.taken += backups?.contents.length ?? 0
        backupCounts.failed += backups?.failed ?? 0
        archiveCounts.restored += archives?.contents.length ?? 0
        archiveCounts.outages += archives?.outages ?? 0
        moveCounts.done += moves?.done ?? 0
        moveCounts.failed += moves?.failed ?? 0
        counts[name] = (counts[name] ?? 0) + 1
        onRound?.(done, title, (performance.now() - roundMs) / 1000)
        done++
      }
      if (violations.length === 0) {
        await Promise.all([ledger.check(clients[1].kv), checks.expectEqual()]).catch((error: unknown) => {
          violations.push({ round: done - 1, fault: 'none', message: String(error) })
        })
      }
    } finally {
      await cluster.close()
    }
  }
  return {
    seed,
    rounds: done,
    seconds: (performance.now() - startMs) / 1000,
    faults: counts,
    leftOut: [...leftOut],
    starts,
    operations,
    unknownOutcomes,
    transactions,
    backups: backupCounts,
    snapshots: snapshotCounts,
    archives: archiveCounts,
    moves: moveCounts,
    checks: checkCounts,
    damages,
    heldUp: { killed: summarize(heldUp.killed), closed: summarize(heldUp.closed) },
    violations,
  }
}

/**
 * Returns a function that chooses whether a machine's next process uses a worker thread. Each machine has its own random
 * sequence, because the order of starts varies. The first starts alternate, so every cluster begins with both modes.
 */
function threadModes(seed: number, epoch: number): (machine: number) => boolean {
  const parity = new SeededRandom(seed, `threads of cluster ${epoch}`).integer(0, 1)
  const sequences = new Map<number, SeededRandom>()
  return (machine) => {
    const sequence = sequences.get(machine)
    if (sequence !== undefined) return sequence.chance(0.5)
    sequences.set(machine, new SeededRandom(seed, `threads of machine ${machine} of cluster ${epoch}`))
    return machine % 2 === parity
  }
}

function summarize(waits: readonly number[]): StallStats {
  const sorted = [...waits].sort((a, b) => a - b)
  // Computes a nearest-rank percentile.
  const at = (share: number) => Math.round((sorted[Math.max(0, Math.ceil(sorted.length * share) - 1)] ?? 0) * 10) / 10
  return { count: sorted.length, p50Ms: at(0.5), p99Ms: at(0.99), mostMs: at(1) }
}
