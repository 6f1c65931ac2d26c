/**
 * Acquisition: one acquire, from the first question to the grant or to giving up.
 *
 * Invariants:
 * 1. Who has a place goes after all that have a lower revision, and after nobody else. They only leave: what a look has
 *    shown to be gone stays gone.
 * 2. Whoever gives up gives the place back, also when it was still being written.
 * 3. A session that is over takes its places with it: who still wants the lock queues again, in a new session.
 * 4. A permit is taken by the first at the door alone, in the step in which it leaves the door. So there are never more
 *    permits than the last look has shown.
 */

import { type QuorateError, UnavailableError } from '../base/errors.js'
import { hostName } from '../base/host-name.js'
import { retry } from '../base/retry.js'
import type { Runtime } from '../base/runtime.js'
import { linkSignals } from '../base/signals.js'
import { type HandleContext, HeldLock } from './handle.js'
import type { OldRecords } from './legacy-records.js'
import { blockerOf, encodeRecord, type Line, type LockMode, lineKey, type Place, placeKey } from './queue-entries.js'
import type { Session } from './session.js'
import type { Looks } from './shared-reads.js'
import { changes, ignore, retryPolicy, unlessAborted } from './waiting.js'

/** What the parts of one `Locks` object share. */
export interface LockContext extends HandleContext {
  readonly runtime: Runtime
  readonly oldRecords: OldRecords
  readonly looks: Looks
  /** The present session for this lease. */
  session(ttlMs: number): Session
  /** Keeps work that goes on behind its caller's back in the book until it ends. The work never rejects. */
  background(work: Promise<unknown>): void
}

export interface Wanted {
  readonly name: string
  readonly mode: LockMode
  /** Of a semaphore: how many may hold it. */
  readonly permits: number | undefined
  readonly label: string
  readonly ttlMs: number
  /** False: give up instead of waiting. */
  readonly mayWait: boolean
}

interface OwnPlace {
  readonly key: string
  readonly revision: number
}

/** Somebody has taken the place away. */
const placeGone = new Error('the place in the queue was taken away')

export class Acquisition {
  readonly #context: LockContext
  readonly #wanted: Wanted
  /** Ends it; its reason is what the caller gets. */
  readonly #stop: AbortSignal
  #lastTrouble: QuorateError | undefined
  #isAsking = false
  #isTaking = false
  /** When it joined the queue: also what its permit says, which is written later. */
  #sinceMs = 0

  constructor(context: LockContext, wanted: Wanted, stop: AbortSignal) {
    this.#context = context
    this.#wanted = wanted
    this.#stop = stop
  }

  /** What is wrong with the store at this moment, for the cause of a timeout. */
  get trouble(): QuorateError | undefined {
    if (!this.#isAsking) return undefined
    return this.#lastTrouble ?? new UnavailableError('the store has not answered', 'TIMEOUT')
  }

  /** Whether a place is being written, and nobody knows yet how that ended. */
  get isTaking(): boolean {
    return this.#isTaking
  }

  /**
   * Resolves to the lock, or to null when it is taken and this acquisition does not wait. Rejects with the reason of
   * `stop`, or an error of the store that will not pass.
   */
  async run(): Promise<HeldLock | null> {
    for (;;) {
      this.#stop.throwIfAborted()
      const session = this.#context.session(this.#wanted.ttlMs)
      // Ends what is asked in this session.
      const linked = linkSignals([this.#stop, session.over])
      try {
        return await this.#runIn(session, linked.signal)
      } catch (error) {
        this.#stop.throwIfAborted()
        if (!session.isOver && error !== placeGone) throw error
      } finally {
        linked.release()
      }
    }
  }

  async #runIn(session: Session, end: AbortSignal): Promise<HeldLock | null> {
    const { runtime, oldRecords } = this.#context
    const { name, permits, mayWait } = this.#wanted
    const line = this.#line(permits === undefined ? 'lock' : 'door')
    if (!mayWait && (await this.#isTaken(line, end))) return null
    const id = session.newPlaceId()
    this.#sinceMs = runtime.wallClockMs()
    /** The place that stands, or that is being written. */
    let placing = this.#take(session, line, id)
    let held: HeldLock | null = null
    try {
      let place = await this.#written(placing, end)
      const [isFirst, old] = await Promise.all([
        this.#untilFirst(line, place, end),
        this.#ask(() => oldRecords.standing(name, end), end),
      ])
      if (!isFirst) return null
      if (old !== undefined) {
        if (!mayWait) return null
        await this.#untilGone(old, end)
      }
      if (permits !== undefined) {
        if (!(await this.#untilPermitted(permits, end))) return null
        placing = this.#enter(session, place, id)
        place = await this.#written(placing, end)
      }
      end.throwIfAborted()
      if (session.isOver) throw session.over.reason
      held = new HeldLock(this.#context, session, { name, ...place })
      this.#context.tell('acquired', held)
      return held
    } finally {
      if (held === null) this.#context.background(placing.then(({ key }) => session.drop(key)).catch(ignore))
    }
  }

  #line(line: Line): string {
    return lineKey(this.#context.prefix, this.#wanted.name, line)
  }

  #record(line: Line): string {
    const { name, label, ttlMs } = this.#wanted
    return encodeRecord({ name, line, label, host: hostName, process: process.pid, sinceMs: this.#sinceMs, ttlMs })
  }

  async #take(session: Session, line: string, id: string): Promise<OwnPlace> {
    const key = placeKey(line, id, this.#wanted.mode)
    return {
      key,
      revision: await session.take(key, this.#record(this.#wanted.permits === undefined ? 'lock' : 'door')),
    }
  }

  /** From the door to a permit. */
  async #enter(session: Session, door: OwnPlace, id: string): Promise<OwnPlace> {
    const key = placeKey(this.#line('permit'), id, this.#wanted.mode)
    const revision = await session.exchange(door.key, key, this.#record('permit'))
    if (revision !== null) return { key, revision }
    session.leave()
    throw placeGone
  }

  async #written(placing: Promise<OwnPlace>, end: AbortSignal): Promise<OwnPlace> {
    this.#isAsking = true
    this.#isTaking = true
    const place = await unlessAborted(placing, end)
    this.#isTaking = false
    this.#isAsking = false
    return place
  }

  /** Asks the store until it answers. */
  async #ask<Answer>(ask: () => Promise<Answer>, end: AbortSignal): Promise<Answer> {
    this.#isAsking = true
    const onTransient = (error: QuorateError) => {
      this.#lastTrouble = error
    }
    const answer = await retry({ ...retryPolicy(this.#context.runtime, end), onTransient }, ask)
    this.#isAsking = false
    this.#lastTrouble = undefined
    return answer
  }

  /** The places of a line, in their order. */
  #places(line: string, end: AbortSignal): Promise<Place[]> {
    return this.#ask(() => unlessAborted(this.#context.looks.look(line), end), end)
  }

  /** Waits until nobody has to go first. Resolves to false when somebody has, and this acquisition does not wait. */
  async #untilFirst(line: string, own: OwnPlace, end: AbortSignal): Promise<boolean> {
    for (;;) {
      const places = await this.#places(line, end)
      const at = places.findIndex(({ key, revision }) => key === own.key && revision === own.revision)
      if (at < 0) throw placeGone
      const blocker = blockerOf(this.#wanted.mode, places.slice(0, at))
      if (blocker === undefined) return true
      if (!this.#wanted.mayWait) return false
      this.#tellWaiting(at)
      await this.#untilGone(blocker.key, end)
      // Nobody comes in before this one: when there was but one ahead, there is none now.
      if (at === 1) return true
    }
  }

  /** `ahead`: places before this one in its line. Those who have the permits of a semaphore are in another. */
  #tellWaiting(ahead: number): void {
    const { name, permits = 0 } = this.#wanted
    this.#context.tell('waiting', { name, position: ahead + permits })
  }

  /** Whether somebody holds the lock, or waits for it, who goes before a newcomer. */
  async #isTaken(line: string, end: AbortSignal): Promise<boolean> {
    const { mode, permits } = this.#wanted
    if (blockerOf(mode, await this.#places(line, end)) !== undefined) return true
    return permits !== undefined && (await this.#places(this.#line('permit'), end)).length >= permits
  }

  async #untilGone(key: string, end: AbortSignal): Promise<void> {
    const { kv, runtime } = this.#context
    for await (const word of changes(kv, runtime, { key }, end))
      if (word === 'delete' || (await this.#ask(() => kv.get(key, { signal: end }), end)) === undefined) return
  }

  /** Waits for a free permit. Resolves to false when there is none, and this acquisition does not wait. */
  async #untilPermitted(permits: number, end: AbortSignal): Promise<boolean> {
    const { kv, runtime } = this.#context
    const line = this.#line('permit')
    const isFree = async () => (await this.#places(line, end)).length < permits
    if (await isFree()) return true
    if (!this.#wanted.mayWait) return false
    this.#tellWaiting(0)
    for await (const word of changes(kv, runtime, { prefix: line }, end))
      if (word !== 'put' && (await isFree())) return true
    return false
  }
}
