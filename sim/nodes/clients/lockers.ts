/**
 * Lockers: clients that want locks of each kind while faults go on, keep them for a while, and write with their guards
 * until they give them back, also when they have lost them meanwhile. The log says who was in which place of a queue
 * when.
 *
 * L1 a lock has one holder: so say the handles of all processes at each moment, whatever was paused or cut off, and no
 * semaphore has more permits out than it has; a token is the revision of the place that it stands for · L2 a guarded
 * write takes effect only while its holder's place stands, and has nobody before it: so tokens never go back · L5
 * whoever waits long after the last fault has the lock within the lease of those who are gone · L6 in the end nothing
 * of a lock is left in the store.
 */
import {
  ClosedError,
  ConditionFailedError,
  OutcomeUnknownError,
  OverloadedError,
  UnavailableError,
} from '../../../src/base/errors.js'
import { pause } from '../../../src/base/pacer.js'
import { LockLostError, LockTimeoutError } from '../../../src/lock/errors.js'
import { type LockMode, lineKey } from '../../../src/lock/queue-entries.js'
import { Session } from '../../../src/lock/session.js'
import type { LockHandle } from '../../../src/lock/types.js'
import type { Node } from '../../../src/node/node.js'
import type { NodeInvariants } from '../checks/checker.js'
import type { Effect } from '../checks/reference.js'
import { leaseDrift, type NodePlan, type PlannedLock } from '../plan.js'
import type { Seams } from '../seams.js'
import { describeError, type SimulatedNode } from '../simulated-node.js'
import type { SimulatedProcess, World } from '../world.js'

/** Before all keys of the workload, so that no scan of it comes upon what is in no history. */
export const lockPrefix = 'a-lock/'
const permits = 2

/** Those who hold a lock stand in one line, those who hold a permit of its semaphore in another. */
type HoldersLine = 'lock' | 'permit'
const lines: readonly HoldersLine[] = ['lock', 'permit']

const lockName = (lock: number) => `{lock ${lock}}`
/** What the holders write. */
const workKey = (lock: number, line: HoldersLine) => `a-work/${lockName(lock)}${line}`

/** From a grant to the last moment at which its handle said that it is held. */
interface Reign {
  readonly lock: number
  readonly line: HoldersLine
  readonly mode: LockMode
  readonly token: number
  readonly holder: string
  readonly fromUs: number
  heldUs: number
}

/** A place, from the revision that made it to the one that took it away. */
interface Stay {
  readonly mode: LockMode
  readonly from: number
  readonly to: number
}

export interface LockersEnvironment {
  readonly world: World
  readonly plan: NodePlan
  readonly checker: NodeInvariants
  home(client: number): SimulatedNode
  violation(invariant: string, message: string): void
}

export class NodeLockers {
  readonly #environment: LockersEnvironment
  readonly #reigns: Reign[] = []
  /** The processes of those who want a lock or hold one. */
  readonly #pending: SimulatedProcess[] = []
  #isStopped = false

  constructor(environment: LockersEnvironment, seams: Seams) {
    this.#environment = environment
    const { world, plan } = environment
    seams.replace(Session, 'take', (take) => {
      return function (key, value) {
        return take.call(this, key, withoutMachine(value))
      }
    })
    seams.replace(Session, 'exchange', (exchange) => {
      return function (from, to, value) {
        return exchange.call(this, from, to, withoutMachine(value))
      }
    })
    for (const wanted of plan.locks ?? [])
      world.schedule(wanted.atUs, () => this.#begin(wanted, environment.home(wanted.client)))
  }

  /** Nobody asks for a lock any more, and who has one gives it back. */
  stop(): void {
    this.#isStopped = true
  }

  /** Who waits or holds, those aside whose process is dead. */
  get pending(): number {
    return this.#pending.filter(({ alive }) => alive).length
  }

  #begin(wanted: PlannedLock, { process, node, name }: SimulatedNode): void {
    if (process === null || node === null) return
    process.complete(0, () => {
      // What a paused process was to begin earlier comes late.
      if (this.#isStopped) return
      this.#pending.push(process)
      const { checker, violation } = this.#environment
      this.#take(wanted, node, process, name)
        .catch((error: unknown) => {
          if (!isExcused(error)) return violation('L1', `a lock was answered ${describeError(error)}`)
          checker.reach(`lock-${error.name}`)
        })
        .finally(() => this.#pending.splice(this.#pending.indexOf(process), 1))
    })
  }

  async #take(wanted: PlannedLock, node: Node, process: SimulatedProcess, holder: string): Promise<void> {
    const { how, kind, ttlMs, timeoutMs, abortAfterMs } = wanted
    const { locks } = node
    const name = lockName(wanted.lock)
    const abort = new AbortController()
    if (abortAfterMs !== null) process.schedule(abortAfterMs, () => abort.abort())
    const mode = kind === 'shared' ? 'shared' : 'exclusive'
    const options = { mode, ttlMs, timeoutMs: timeoutMs ?? undefined, signal: abort.signal } as const
    const use = (handle: LockHandle) => this.#hold(handle, wanted, node, process, holder)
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
    const line = kind === 'semaphore' ? 'permit' : 'lock'
    const mode = kind === 'shared' ? 'shared' : 'exclusive'
    const token = Number(handle.token)
    const reign: Reign = { lock, line, mode, token, holder, fromUs, heldUs: fromUs }
    this.#reigns.push(reign)
    checker.reach(`lock-held-${kind}`)
    const endMs = process.nowMs() + holdMs
    const look = () => {
      if (!handle.held) return
      reign.heldUs = world.nowUs
      process.schedule(ttlMs / 10, look)
    }
    look()
    for (;;) {
      // Whoever has lost it and does not look writes all the same: the guard is there for that.
      try {
        await kv.put(workKey(lock, line), `${token}`, { fence: handle.guard(), timeoutMs: ttlMs })
        checker.reach('guarded-write')
      } catch (error) {
        if (!isExcused(error)) throw error
        if (error instanceof ConditionFailedError) return checker.reach('guarded-write-refused')
      }
      if (this.#isStopped || process.nowMs() >= endMs) return
      await pause(process, holdMs / 4)
    }
  }

  /** L5: takes each lock that anybody wanted, once all who live give theirs back. */
  async takeEach({ locks }: Node, timeoutMs: number): Promise<void> {
    for (const lock of this.#locks) {
      const name = lockName(lock)
      for (const each of [locks.lock(name), locks.semaphore(name, permits)])
        await (await each.acquire({ timeoutMs })).release()
    }
  }

  get #locks(): ReadonlySet<number> {
    return new Set(this.#environment.plan.locks?.map(({ lock }) => lock))
  }

  /** At the end, when the time of all that lasts with a lease is over. */
  judge(): void {
    const { checker, plan } = this.#environment
    const { writes } = checker
    for (const [, { reference }] of checker.groups) {
      for (const key of reference.values.keys())
        if (key.startsWith(lockPrefix)) checker.violation('L6', `${key} is left of a lock that nobody has`)
    }
    for (const lock of this.#locks) {
      for (const line of lines) {
        const stays = staysIn(lineKey(lockPrefix, lockName(lock), line), writes)
        this.#judgeLine(lock, line, stays, writes.get(workKey(lock, line)) ?? [])
        const reigns = this.#reigns.filter((reign) => reign.lock === lock && reign.line === line)
        for (const { token, holder } of reigns)
          if (!stays.some(({ from }) => from === token))
            checker.violation('L1', `${holder} has token ${token} of ${line} ${lock}, which is of no place`)
        // Leases rest on clocks.
        if (plan.clockDrift <= leaseDrift) this.#judgeReigns(reigns)
      }
    }
  }

  /** What the log says of the holders, and of what they wrote. */
  #judgeLine(lock: number, line: HoldersLine, stays: readonly Stay[], works: readonly Effect[]): void {
    const { checker } = this.#environment
    const standing = (revision: number) => stays.filter(({ from, to }) => from <= revision && revision < to)
    if (line === 'permit')
      for (const { from } of stays)
        if (standing(from).length > permits)
          checker.violation('L1', `semaphore ${lock} has ${standing(from).length} holders at revision ${from}`)
    for (const { revision, value } of works) {
      const token = Number(value)
      const places = standing(revision)
      const own = places.find(({ from }) => from === token)
      const isFirst = (mode: LockMode) => !places.some((place) => place.from < token && isApart(place.mode, mode))
      if (own !== undefined && (line === 'permit' || isFirst(own.mode))) continue
      checker.violation(
        'L2',
        `revision ${revision} was written with token ${token} of ${line} ${lock}; its places were ${JSON.stringify(places)}`,
      )
    }
  }

  /** What handles said at the same time. Each reign that overlaps others begins last in one of its overlaps. */
  #judgeReigns(reigns: readonly Reign[]): void {
    for (const reign of reigns) {
      const { fromUs, line, mode } = reign
      const others = reigns.filter((other) => other !== reign && other.fromUs <= fromUs && fromUs < other.heldUs)
      const isRight = line === 'permit' ? others.length < permits : !others.some((other) => isApart(other.mode, mode))
      if (!isRight) this.#environment.checker.violation('L1', `held at one time: ${JSON.stringify([reign, ...others])}`)
    }
  }
}

const isApart = (one: LockMode, other: LockMode) => one === 'exclusive' || other === 'exclusive'

/** All places that a line ever had. */
function staysIn(line: string, writes: ReadonlyMap<string, readonly Effect[]>): Stay[] {
  const stays: Stay[] = []
  for (const [key, effects] of writes) {
    if (!key.startsWith(line)) continue
    const mode = key.endsWith('s') ? 'shared' : 'exclusive'
    for (const [at, { revision, version }] of effects.entries())
      if (version > 0) stays.push({ mode, from: revision, to: effects[at + 1]?.revision ?? Number.POSITIVE_INFINITY })
  }
  return stays
}

/** What is written must not depend on the machine that simulates, or a seed would not give the same run everywhere. */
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
