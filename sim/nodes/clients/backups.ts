/**
 * Takes the backups of a plan while faults are active, and checks each of them.
 *
 * - B1: For each group, the backup holds exactly the state at the index of that group's barrier, with the prepared
 *   writes of the transactions that have committed by then.
 * - B2: The backup represents one point in time. No write that it lacks was observed by a client before a write that it
 *   contains was requested.
 * - B3: Any two backups or snapshots have the same order in the logs of all groups.
 *
 * A backup may fail here, because nodes die and callers time out. To expose inconsistent backups, the groups receive
 * their barriers at different times, leaders change in between, and the node meanwhile makes sequential writes to
 * different groups.
 */
import { Writable } from 'node:stream'
import { isDeepStrictEqual } from 'node:util'
import { readBackup } from '../../../src/backup/format.js'
import { RemoteBackupPart } from '../../../src/backup/remote-backup-part.js'
import { toLatin1 } from '../../../src/base/bytes.js'
import { ClosedError, OverloadedError, UnavailableError } from '../../../src/base/errors.js'
import { pause } from '../../../src/base/waiting.js'
import type { Node } from '../../../src/node/node.js'
import { BarrierAction, isBarrierEntry, readBarrierEntry } from '../../../src/protocol/entries/barrier-entry.js'
import { LeaderMethod } from '../../../src/shard/leader-messages.js'
import { Leaders } from '../../../src/shard/leaders.js'
import type { ViolationCode } from '../../violation.js'
import { type BackedUpValue, expectedBackup } from '../checks/backup-contents.js'
import type { NodeInvariants } from '../checks/checker.js'
import type { StoreState } from '../checks/commit-order.js'
import type { Event } from '../checks/effects.js'
import type { NodePlan } from '../plan.js'
import type { Seams } from '../seams.js'
import { describeError, type SimulatedNode } from '../simulated-node.js'
import type { SimulatedProcess, World } from '../world.js'

/**
 * The number of write chains, and their maximum length. Each write in a chain starts after the previous one completes.
 */
const chains = 3
const maxWrites = 40
const longestPauseMs = 50

interface CompletedBackup {
  readonly node: string
  readonly startUs: number
  /** The index of each group's barrier. */
  readonly barriers: ReadonlyMap<number, number>
}

export interface BackupsEnvironment {
  readonly world: World
  readonly plan: NodePlan
  readonly checker: NodeInvariants
  readonly home: (client: number) => SimulatedNode
  readonly violation: (invariant: ViolationCode, message: string) => void
  /** Receives the contents of each completed backup. */
  readonly onBackup: (node: string, startUs: number, values: StoreState) => void
}

export class NodeBackups {
  readonly #environment: BackupsEnvironment
  /** The points in time of all backups and snapshots. */
  readonly points: (Omit<CompletedBackup, 'node'> & { readonly name: string })[] = []
  /** The bytes of the last backup that was completed during the faults, or else of the first after them. */
  sample: readonly Uint8Array[] | undefined
  #taken = 0
  /** The process of each backup or write chain in progress. */
  readonly #pending: SimulatedProcess[] = []
  #isStopped = false
  /** The barrier indexes of each process's latest attempt at a backup. */
  readonly #barriers = new WeakMap<SimulatedProcess, Map<number, number>>()
  readonly #disturbed = new WeakSet<SimulatedProcess>()

  constructor(environment: BackupsEnvironment, seams: Seams) {
    this.#environment = environment
    const { world, plan } = environment
    const onOpened = ({ group, index }: RemoteBackupPart, process: SimulatedProcess) =>
      this.#barriers.get(process)?.set(group, index)
    seams.replace(RemoteBackupPart, 'open', (open) => {
      return function (signal) {
        if (world.current !== null) onOpened(this, world.current)
        return open.call(this, signal)
      }
    })
    const onAttempt = (process: SimulatedProcess) => this.#barriers.set(process, new Map())
    const random = world.stream('cuts')
    seams.replace(Leaders, 'request', (send) => {
      return async function (request) {
        const { entry, signal, method } = request
        const process = world.current
        // A failed attempt is retried, possibly with different groups.
        if (process !== null && method === LeaderMethod.hold) onAttempt(process)
        if (
          process !== null &&
          entry !== undefined &&
          method === LeaderMethod.propose &&
          isBarrierEntry(entry) &&
          readBarrierEntry(entry).action === BarrierAction.begin
        )
          await pause(process, random.chance(0.2) ? random.integer(1500, 2500) : random.integer(0, 150), signal)
        return send.call(this, request)
      }
    })
    for (const { atUs, client, timeoutMs } of plan.backups ?? [])
      world.schedule(atUs, () => {
        if (!this.#isStopped) this.#begin(environment.home(client), timeoutMs)
      })
  }

  /** Stops starting planned backups. */
  stop(): void {
    this.#isStopped = true
  }

  /** Starts the final backup after healing, which only leader changes can make fail. */
  takeLast(node: SimulatedNode, timeoutMs: number): void {
    this.#begin(node, timeoutMs)
  }

  /** The number of backups that were completed and checked. */
  get taken(): number {
    return this.#taken
  }

  /** The number of backups and write chains in progress in live processes. */
  get pending(): number {
    return this.#pending.filter(({ alive }) => alive).length
  }

  track(process: SimulatedProcess, work: Promise<unknown>): void {
    this.#pending.push(process)
    const ended = () => void this.#pending.splice(this.#pending.indexOf(process), 1)
    work.then(ended, ended)
  }

  #begin({ process, node, name }: SimulatedNode, timeoutMs: number): void {
    if (process === null || node === null) return
    const { world, checker } = this.#environment
    process.complete(0, () => {
      const startUs = world.nowUs
      let barriers = new Map<number, number>()
      const chunks: Uint8Array[] = []
      const writable = new Writable({
        write: (chunk: Uint8Array, _encoding, done) => {
          // The node's next backup may begin before this one resolves, but not before its last write.
          barriers = this.#barriers.get(process) ?? barriers
          chunks.push(chunk)
          done()
        },
      })
      const backup = node.cluster.backup(writable, { timeoutMs })
      // A node takes one backup at a time, and refuses a second one.
      const isFirst = !this.#disturbed.has(process)
      this.#disturbed.add(process)
      let isDone = false
      if (isFirst) this.disturb(node, process, () => isDone)
      const checked = backup
        .then(
          () => this.#check({ node: name, startUs, barriers }, chunks),
          (error: unknown) => {
            checker.reach('backup-not-taken')
            const isExcused =
              error instanceof UnavailableError || error instanceof OverloadedError || error instanceof ClosedError
            if (!isExcused) throw error
          },
        )
        .catch((error: unknown) => {
          if (process.alive)
            this.#environment.violation('exception', `A backup by ${name} failed: ${describeError(error)}`)
        })
        .finally(() => {
          isDone = true
          if (isFirst) this.#disturbed.delete(process)
        })
      this.track(process, checked)
    })
  }

  /** Runs writes and a leadership transfer while the groups receive their barriers. */
  disturb(node: Node, process: SimulatedProcess, isDone: () => boolean): void {
    for (let chain = 0; chain < chains; chain++) this.track(process, this.#runWriteChain(node, process, chain, isDone))
    process.schedule(longestPauseMs, () => {
      const group = 1 + Math.floor(process.random() * this.#environment.plan.groups)
      const members = node.cluster.membersOf(group)
      const to = members[Math.floor(process.random() * members.length)]!
      node.cluster.transfer(group, to, { timeoutMs: 1000 }).catch(() => {})
    })
  }

  /**
   * Runs one write chain. Its keys sort before all workload keys, so that the workload's scans never see a write that
   * is missing from the history.
   */
  async #runWriteChain({ kv }: Node, process: SimulatedProcess, chain: number, isDone: () => boolean): Promise<void> {
    for (let count = 0; count < maxWrites && !isDone(); count++) {
      await kv.put(`a-moment-${chain}-${count % 10}`, `${count}`, { timeoutMs: 5000 })
      if (count % 2 === 1) await pause(process, process.random() * longestPauseMs)
    }
  }

  async #check(taken: CompletedBackup, chunks: readonly Uint8Array[]): Promise<void> {
    const { checker, violation, plan, onBackup } = this.#environment
    const found = new Map<string, BackedUpValue>()
    for await (const block of readBackup(piecesOf(chunks)))
      for (const { key, version, revision, expiry, value } of block.kind === 'entries' ? block.entries : [])
        found.set(toLatin1(key), { version, revision, expiry, value: toLatin1(value) })
    const expected = expectedBackup(checker, taken.barriers, plan.shards)
    for (const key of new Set([...found.keys(), ...expected.keys()])) {
      const [actual, correct] = [found.get(key), expected.get(key)]
      if (isDeepStrictEqual(actual, correct)) continue
      const describe = (entry: BackedUpValue | undefined) => JSON.stringify(entry ?? null).slice(0, 100)
      violation(
        'B1',
        `The backup by ${taken.node} has ${key} as ${describe(actual)}, but the logs have ${describe(correct)} at the barriers ${JSON.stringify([...taken.barriers])}`,
      )
    }
    onBackup(taken.node, taken.startUs, new Map([...found].map(([key, { value }]) => [key, value])))
    this.#taken++
    if (!this.#isStopped || this.sample === undefined) this.sample = chunks
    this.points.push({ ...taken, name: `The backup by ${taken.node}` })
    checker.reach(taken.barriers.size > 1 ? 'backup-of-groups' : 'backup-of-group')
  }

  /**
   * Checks B2 and B3 at the end. The request for a backup counts as a request for a write that the backup contains.
   */
  check(requested: readonly Event[], observed: readonly Event[]): void {
    for (const { name, startUs, barriers } of this.points) {
      for (const other of this.points) {
        const orders = [...barriers].map(([group, index]) => Math.sign(index - (other.barriers.get(group) ?? index)))
        if (orders.includes(1) && orders.includes(-1))
          this.#environment.violation('B3', `${name} is earlier in one group and later in another than: ${other.name}`)
      }
      let last: Event = { group: 0, index: 0, atUs: startUs }
      // The group that holds the cluster map has no barrier and is not backed up.
      for (const event of requested)
        if (event.index <= (barriers.get(event.group) ?? 0) && event.atUs > last.atUs) last = event
      const missing = observed.find(
        ({ group, index, atUs }) => index > (barriers.get(group) ?? Number.POSITIVE_INFINITY) && atUs < last.atUs,
      )
      if (missing === undefined) continue
      this.#environment.violation(
        'B2',
        `${name} contains a write requested at ${last.atUs} µs (group ${last.group}, index ${last.index}), but lacks one observed at ${missing.atUs} µs (group ${missing.group}, index ${missing.index}); its barriers are ${JSON.stringify([...barriers])}`,
      )
    }
  }
}

export async function* piecesOf(chunks: readonly Uint8Array[]): AsyncGenerator<Uint8Array, void> {
  yield* chunks
}
