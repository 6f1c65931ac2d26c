/**
 * Clients that acquire locks of every kind while faults are active, and hold them for some time. They make fenced
 * writes until they release the lock, even if they have lost it in the meantime. The log shows which queue entries
 * existed at each revision.
 *
 * - L1: At any time, the handles of all processes report at most one holder of an exclusive lock, despite pauses and
 *   partitions. A semaphore never grants more permits than it has. A token is the revision of its queue entry.
 * - L2: A fenced write takes effect only while its holder's queue entry exists and no conflicting entry precedes it, so
 *   tokens never decrease.
 * - L5: Long after the last fault, a waiter acquires the lock once the leases of dead holders have expired.
 * - L6: At the end, the store holds no keys of any lock.
 */
import {
  ClosedError,
  ConditionFailedError,
  OutcomeUnknownError,
  OverloadedError,
  UnavailableError,
} from '../../../src/base/errors.js'
import { pause } from '../../../src/base/waiting.js'
import { LockLostError, LockTimeoutError } from '../../../src/lock/errors.js'
import { type LockMode, queuePrefix } from '../../../src/lock/queue-entries.js'
import { Session } from '../../../src/lock/session.js'
import type { LockHandle } from '../../../src/lock/types.js'
import type { Node } from '../../../src/node/node.js'
import type { ViolationCode } from '../../violation.js'
import type { NodeInvariants } from '../checks/checker.js'
import type { Effect } from '../checks/effects.js'
import { leaseDrift, type NodePlan, type PlannedLock } from '../plan.js'
import type { Seams } from '../seams.js'
import { describeError, type SimulatedNode } from '../simulated-node.js'
import type { SimulatedProcess, World } from '../world.js'

/** Sorts before all workload keys, so that the workload's scans never see a write that is missing from the history. */
export const lockPrefix = 'a-lock/'
const permits = 2

/** The holders of a lock are in one queue, and the holders of its semaphore's permits are in another. */
type HolderQueue = 'lock' | 'permit'
const queues: readonly HolderQueue[] = ['lock', 'permit']

const lockName = (lock: number) => `{lock ${lock}}`
/** Returns the key that the holders write to. */
const workKey = (lock: number, queue: HolderQueue) => `a-work/${lockName(lock)}${queue}`

/** The period from acquiring a lock to the last time at which its handle reported it as held. */
interface Hold {
  readonly lock: number
  readonly queue: HolderQueue
  readonly mode: LockMode
  readonly token: number
  readonly holder: string
  readonly fromUs: number
  heldUs: number
}

/** A queue entry, with the revisions that created and deleted it. */
interface QueueEntry {
  readonly mode: LockMode
  readonly from: number
  readonly to: number
}

export interface LockersEnvironment {
  readonly world: World
  readonly plan: NodePlan
  readonly checker: NodeInvariants
  home(client: number): SimulatedNode
  violation(invariant: ViolationCode, message: string): void
}

export class NodeLockers {
  readonly #environment: LockersEnvironment
  readonly #holds: Hold[] = []
  /** The process of each client that is waiting for a lock or holding one. */
  readonly #pending: SimulatedProcess[] = []
  #isStopped = false

  constructor(environment: LockersEnvironment, seams: Seams) {
    this.#environment = environment
    const { world, plan } = environment
    seams.replace(Session, 'addEntry', (addEntry) => {
      return function (key, value) {
        return addEntry.call(this, key, withoutMachine(value))
      }
    })
    seams.replace(Session, 'replaceEntry', (replaceEntry) => {
      return function (from, to, value) {
        return replaceEntry.call(this, from, to, withoutMachine(value))
      }
    })
    for (const planned of plan.locks ?? [])
      world.schedule(planned.atUs, () => this.#begin(planned, environment.home(planned.client)))
  }

  /** Stops requesting locks, and makes the current holders release theirs. */
  stop(): void {
    this.#isStopped = true
  }

  /** The number of waiters and holders in live processes. */
  get pending(): number {
    return this.#pending.filter(({ alive }) => alive).length
  }

  #begin(planned: PlannedLock, { process, node, name }: SimulatedNode): void {
    if (process === null || node === null) return
    process.complete(0, () => {
      // A paused process can run this task after `stop`.
      if (this.#isStopped) return
      this.#pending.push(process)
      const { checker, violation } = this.#environment
      this.#acquire(planned, node, process, name)
        .catch((error: unknown) => {
          if (!isExcused(error))
            return violation('exception', `A lock operation failed with an unexpected error: ${describeError(error)}`)
          checker.reach(`lock-${error.name}`)
        })
        .finally(() => this.#pending.splice(this.#pending.indexOf(process), 1))
    })
  }

  async #acquire(planned: PlannedLock, node: Node, process: SimulatedProcess, holder: string): Promise<void> {
    const { how, kind, ttlMs, timeoutMs, abortAfterMs } = planned
    const { locks } = node
    const name = lockName(planned.lock)
    const abort = new AbortController()
    if (abortAfterMs !== null) process.schedule(abortAfterMs, () => abort.abort())
    const mode = kind === 'shared' ? 'shared' : 'exclusive'
    const options = { mode, ttlMs, timeoutMs: timeoutMs ?? undefined, signal: abort.signal } as const
    const use = (handle: LockHandle) => this.#hold(handle, planned, node, process, holder)
    if (how === 'campaign') {
      const election = locks.election(name)
      await use(await election.campaign(options))
      return election.resign()
    }
    const lock = kind === 'semaphore' ? locks.semaphore(name, permits) : locks.lock(name)
    if (how === 'run') return lock.run(({ handle }) => use(handle), options)
    const handle = how === 'try' ? await lock.tryAcquire(options) : await lock.acquire(options)
    if (handle === null) return this.#environment.checker.reach('lock-taken')
    await use(handle)
    await handle.release()
  }

  async #hold(
    handle: LockHandle,
    { kind, lock, ttlMs, holdMs }: PlannedLock,
    { kv }: Node,
    process: SimulatedProcess,
    holder: string,
  ): Promise<void> {
    const { world, checker } = this.#environment
    const fromUs = world.nowUs
    const queue = kind === 'semaphore' ? 'permit' : 'lock'
    const mode = kind === 'shared' ? 'shared' : 'exclusive'
    const token = Number(handle.token)
    const hold: Hold = { lock, queue, mode, token, holder, fromUs, heldUs: fromUs }
    this.#holds.push(hold)
    checker.reach(`lock-held-${kind}`)
    const endMs = process.nowMs() + holdMs
    const poll = () => {
      if (!handle.held) return
      hold.heldUs = world.nowUs
      process.schedule(ttlMs / 10, poll)
    }
    poll()
    for (;;) {
      // Write without checking whether the lock is still held. The fence must reject the write if it is not.
      try {
        await kv.put(workKey(lock, queue), `${token}`, { fence: handle.guard(), timeoutMs: ttlMs })
        checker.reach('guarded-write')
      } catch (error) {
        if (!isExcused(error)) throw error
        if (error instanceof ConditionFailedError) return checker.reach('guarded-write-refused')
      }
      if (this.#isStopped || process.nowMs() >= endMs) return
      await pause(process, holdMs / 4)
    }
  }

  /** Acquires every lock in the plan, which must succeed once all live holders have released theirs (L5). */
  async acquireEach({ locks }: Node, timeoutMs: number): Promise<void> {
    for (const lock of this.#locks) {
      const name = lockName(lock)
      for (const each of [locks.lock(name), locks.semaphore(name, permits)])
        await (await each.acquire({ timeoutMs })).release()
    }
  }

  get #locks(): ReadonlySet<number> {
    return new Set(this.#environment.plan.locks?.map(({ lock }) => lock))
  }

  /** Checks the locks at the end of a run, after all leases have expired. */
  check(): void {
    const { checker, plan } = this.#environment
    const { writes } = checker
    for (const [, { reference }] of checker.groups) {
      for (const key of reference.values.keys())
        if (key.startsWith(lockPrefix))
          checker.violation('L6', `The key ${key} remains, although its lock has no holder`)
    }
    for (const lock of this.#locks) {
      for (const queue of queues) {
        const entries = entriesOf(queuePrefix(lockPrefix, lockName(lock), queue), writes)
        this.#checkQueue(lock, queue, entries, writes.get(workKey(lock, queue)) ?? [])
        const holds = this.#holds.filter((hold) => hold.lock === lock && hold.queue === queue)
        for (const { token, holder } of holds)
          if (!entries.some(({ from }) => from === token))
            checker.violation('L1', `${holder} has token ${token} for ${queue} ${lock}, which matches no queue entry`)
        // Leases assume bounded clock drift.
        if (plan.clockDrift <= leaseDrift) this.#checkHolds(holds)
      }
    }
  }

  /** Checks the holders and their fenced writes against the log. */
  #checkQueue(lock: number, queue: HolderQueue, entries: readonly QueueEntry[], writes: readonly Effect[]): void {
    const { checker } = this.#environment
    const entriesAt = (revision: number) => entries.filter(({ from, to }) => from <= revision && revision < to)
    if (queue === 'permit')
      for (const { from } of entries)
        if (entriesAt(from).length > permits)
          checker.violation('L1', `Semaphore ${lock} has ${entriesAt(from).length} holders at revision ${from}`)
    for (const { revision, value } of writes) {
      const token = Number(value)
      const present = entriesAt(revision)
      const own = present.find(({ from }) => from === token)
      const isFirst = (mode: LockMode) => !present.some((entry) => entry.from < token && conflicts(entry.mode, mode))
      if (own !== undefined && (queue === 'permit' || isFirst(own.mode))) continue
      checker.violation(
        'L2',
        `Revision ${revision} was written with token ${token} of ${queue} ${lock}, but the queue entries were ${JSON.stringify(present)}`,
      )
    }
  }

  /**
   * Checks that handles never reported conflicting holders at the same time. Checking the start of each hold is enough,
   * because every overlap includes the start of the hold that began last.
   */
  #checkHolds(holds: readonly Hold[]): void {
    for (const hold of holds) {
      const { fromUs, queue, mode } = hold
      const others = holds.filter((other) => other !== hold && other.fromUs <= fromUs && fromUs < other.heldUs)
      const isCorrect =
        queue === 'permit' ? others.length < permits : !others.some((other) => conflicts(other.mode, mode))
      if (!isCorrect)
        this.#environment.checker.violation(
          'L1',
          `Conflicting holders at the same time: ${JSON.stringify([hold, ...others])}`,
        )
    }
  }
}

const conflicts = (one: LockMode, other: LockMode) => one === 'exclusive' || other === 'exclusive'

/** Returns all entries that a queue has ever had. */
function entriesOf(queue: string, writes: ReadonlyMap<string, readonly Effect[]>): QueueEntry[] {
  const entries: QueueEntry[] = []
  for (const [key, effects] of writes) {
    if (!key.startsWith(queue)) continue
    const mode = key.endsWith('s') ? 'shared' : 'exclusive'
    for (const [at, { revision, version }] of effects.entries())
      if (version > 0) entries.push({ mode, from: revision, to: effects[at + 1]?.revision ?? Number.POSITIVE_INFINITY })
  }
  return entries
}

/** Removes the host name and process id from a value, so that a seed produces the same run on every machine. */
function withoutMachine(value: string): string {
  return JSON.stringify({ ...JSON.parse(value), host: 'simulated', process: 1 })
}

function isExcused(error: unknown): error is Error {
  return (
    error instanceof LockTimeoutError ||
    error instanceof LockLostError ||
    error instanceof ConditionFailedError ||
    error instanceof OutcomeUnknownError ||
    error instanceof UnavailableError ||
    error instanceof OverloadedError ||
    error instanceof ClosedError ||
    (error instanceof Error && error.name === 'AbortError')
  )
}
