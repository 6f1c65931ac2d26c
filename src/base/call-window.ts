/**
 * CallWindow is admission control for calls that consist of several requests. Without it, the calls of a burst advance
 * side by side, and reach their deadline together.
 *
 * Invariants:
 * 1. Only the first request of a call waits, so calls that have begun finish first.
 * 2. A call occupies the window only while it waits for the store, and never while the application's code runs.
 * 3. Calls that are stuck, for example on a group without a leader, block the others only briefly: a probe passes a
 *    full window, and a call that succeeds quickly removes those that have waited far longer.
 * 4. Calls with the same key are admitted in their order.
 */
import { OverloadedError } from './errors.js'
import { getOrCreate } from './get-or-create.js'
import type { Cancel, Runtime } from './runtime.js'

const minSize = 16
const firstSize = 64
const maxSize = 1024
const maxWaitingCalls = 100_000
const probeIntervalMs = 100
/** The window shrinks while calls spend more than this part of their timeout on the store. */
const slowPart = 1 / 8
/** A call is stuck if it has waited this many times as long as another call took. */
const stuckFactor = 4

/** One call's use of the window. */
export interface WindowCall {
  /** Returns null if the call need not wait. Throws OverloadedError if too many calls are waiting. */
  admit(): Promise<void> | null
  /** Sends a request, once the call is admitted. */
  send<Result>(request: () => Promise<Result>): Promise<Result>
  /** The time that the call has spent on its own work, up to its latest request. */
  ownMs(): number
  /** Called once, when the call ends for any reason. */
  end(): void
}

/** A time that is undefined until it has come. */
interface Instant {
  ms: number | undefined
}

interface Call {
  readonly key: string | undefined
  readonly timeoutMs: number
  readonly startMs: number
  admit?: () => void
  requests: number
  busySinceMs: number
  storeMs: number
  /** Null while the call waits for admission or for the store. */
  ownWorkSince: Instant | null
  ownMs: number
  /** The size of the window when the call sent its first request. */
  windowSize: number
  isStuck: boolean
  hasFailed: boolean
}

/** A set whose oldest item can be taken in constant time. A new iterator would have to skip the deleted ones. */
class CallQueue extends Set<Call> {
  readonly #iterator = this.values()

  shift(): Call {
    const call = this.#iterator.next().value!
    this.delete(call)
    return call
  }
}

export class CallWindow {
  readonly #runtime: Runtime
  readonly #busy = new Set<Call>()
  #waiting = new CallQueue()
  /** The calls that have spent half of their time waiting. They would often fail, so they use only spare capacity. */
  #late = new CallQueue()
  readonly #waitingByKey = new Map<string, Set<Call>>()
  #openCalls = 0
  /** The result of `#afterBacklog` for this tick. */
  #backlogEnd: Instant | null = null
  #size = firstSize
  /** How long a call takes with the smallest window. A slow network or disk is no reason to admit fewer calls. */
  #unloadedMs = 0
  #cancelProbe: Cancel | null = null

  constructor(runtime: Runtime) {
    this.#runtime = runtime
  }

  get #waitingCalls(): number {
    return this.#waiting.size + this.#late.size
  }

  /** `within` limits the wait for admission by the call's deadline and signal. */
  begin(timeoutMs: number, within: (admitted: Promise<void>) => Promise<void>, key?: string): WindowCall {
    const startMs = this.#runtime.nowMs()
    this.#openCalls++
    const call: Call = {
      key,
      timeoutMs,
      startMs,
      requests: 0,
      busySinceMs: 0,
      storeMs: 0,
      ownWorkSince: this.#afterBacklog(startMs),
      ownMs: 0,
      windowSize: 0,
      isStuck: false,
      hasFailed: false,
    }
    let admitted: Promise<void> | null | undefined
    const admit = () => {
      if (admitted === undefined)
        admitted = this.#waitingCalls > 0 || this.#busy.size >= this.#size ? within(this.#enqueue(call)) : null
      return admitted
    }
    const send = async <Result>(request: () => Promise<Result>) => {
      if (call.ownWorkSince?.ms !== undefined) call.ownMs += this.#runtime.nowMs() - call.ownWorkSince.ms
      call.ownWorkSince = null
      if (admit() !== null) await admitted
      admitted = null
      if (call.requests++ === 0) this.#occupy(call)
      try {
        return await request()
      } catch (error) {
        call.hasFailed = true
        throw error
      } finally {
        if (--call.requests === 0) this.#vacate(call)
      }
    }
    return { admit, send, ownMs: () => call.ownMs, end: () => this.#end(call) }
  }

  /**
   * Returns when a call's own work begins to count. Even a call without any takes up to three ticks to send its next
   * request, and in a burst those ticks are long, because all the other calls run in them.
   */
  #afterBacklog(nowMs: number): Instant {
    if (this.#openCalls <= minSize) return { ms: nowMs }
    if (this.#backlogEnd !== null) return this.#backlogEnd
    const runtime = this.#runtime
    const end: Instant = { ms: undefined }
    const reach = () => {
      end.ms = runtime.nowMs()
    }
    this.#backlogEnd = end
    runtime.defer(() => {
      this.#backlogEnd = null
      runtime.defer(() => runtime.defer(() => runtime.defer(reach)))
    })
    return end
  }

  #enqueue(call: Call): Promise<void> {
    if (this.#waitingCalls >= maxWaitingCalls)
      throw new OverloadedError(`Too many pending calls (${maxWaitingCalls}): wait for some to finish, then retry`)
    this.#waiting.add(call)
    if (call.key !== undefined) getOrCreate(this.#waitingByKey, call.key, () => new Set()).add(call)
    this.#cancelProbe ??= this.#runtime.schedule(probeIntervalMs, () => this.#probe())
    return new Promise((resolve) => {
      call.admit = resolve
    })
  }

  /** Admits the newest call, which is the least likely to need what the stuck calls need. */
  #probe(): void {
    this.#start([...(this.#waiting.size > 0 ? this.#waiting : this.#late)].at(-1)!)
    this.#cancelProbe = this.#runtime.schedule(probeIntervalMs, () => this.#probe())
    this.#admit()
  }

  #start(call: Call): void {
    for (const each of call.key === undefined ? [call] : this.#waitingByKey.get(call.key)!) {
      this.#dequeue(each)
      this.#occupy(each)
      if (each === call) return
    }
  }

  #dequeue(call: Call): void {
    if (call.admit === undefined) return
    this.#waiting.delete(call)
    this.#late.delete(call)
    const sameKey = call.key === undefined ? undefined : this.#waitingByKey.get(call.key)
    if (sameKey?.delete(call) && sameKey.size === 0) this.#waitingByKey.delete(call.key!)
    call.admit()
  }

  #occupy(call: Call): void {
    call.windowSize ||= this.#size
    call.busySinceMs = this.#runtime.nowMs()
    this.#busy.add(call)
  }

  #vacate(call: Call): void {
    const nowMs = this.#runtime.nowMs()
    call.ownWorkSince = this.#afterBacklog(nowMs)
    call.storeMs += nowMs - call.busySinceMs
    this.#busy.delete(call)
    // A call that goes on sends its next request within a tick, and then takes its capacity back.
    if (this.#waitingCalls > 0) this.#runtime.defer(() => this.#runtime.defer(() => this.#admit()))
  }

  #end(call: Call): void {
    const { storeMs, timeoutMs } = call
    this.#openCalls--
    this.#dequeue(call)
    this.#busy.delete(call)
    if (storeMs > 0 && !call.hasFailed) {
      this.#unloadedMs = this.#size === minSize ? storeMs : Math.min(this.#unloadedMs, storeMs)
      const stuckSinceMs = this.#runtime.nowMs() - stuckFactor * storeMs - probeIntervalMs / 2
      for (const other of this.#busy) {
        if (other.busySinceMs >= stuckSinceMs) break
        other.isStuck = this.#busy.delete(other)
      }
    }
    if (this.#waitingCalls > 0 && storeMs > 0 && !call.isStuck) {
      // The time was measured with an earlier window. Without scaling, the size would overshoot and oscillate.
      const expectedMs = (storeMs * this.#size) / call.windowSize
      const isSlow = call.hasFailed || expectedMs > Math.max(slowPart * timeoutMs, 2 * this.#unloadedMs)
      this.#size = isSlow ? Math.max(this.#size - 0.5, minSize) : Math.min(this.#size + 0.5, maxSize)
    }
    this.#admit()
  }

  #admit(): void {
    while (this.#waitingCalls > 0 && this.#busy.size < this.#size) {
      const isLate = this.#waiting.size === 0
      const call = (isLate ? this.#late : this.#waiting).shift()
      if (isLate || this.#runtime.nowMs() < call.startMs + call.timeoutMs / 2) this.#start(call)
      else this.#late.add(call)
    }
    if (this.#waitingCalls > 0 || this.#cancelProbe === null) return
    this.#cancelProbe()
    this.#cancelProbe = null
    // An iterator keeps the earlier tables of its set alive until it advances.
    this.#waiting = new CallQueue()
    this.#late = new CallQueue()
  }
}
