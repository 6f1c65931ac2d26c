/**
 * CallWindow is admission control for transactions and lock acquisitions, which consist of several requests. Without
 * it, the calls of a burst advance side by side, and reach their deadline together. That happens even if they have no
 * key in common, so the queues of this directory cannot prevent it. base/store-work.ts limits the number of calls.
 *
 * Invariants:
 * 1. Only the first request of a call waits, so calls that have begun finish first.
 * 2. A call occupies the window only while it waits for the store, and never while the application's code runs.
 * 3. Calls that are stuck, for example on a group without a leader, block the others only briefly: a probe passes a
 *    full window, and a call that succeeds quickly removes those that have waited far longer.
 * 4. Calls with the same key are admitted in their order.
 */
import type { Cancel, Runtime } from '../../base/runtime.js'

const minSize = 16
const firstSize = 64
const maxSize = 1024
const probeIntervalMs = 100
/** The window shrinks while calls spend more than this part of their timeout on the store. */
const slowPart = 1 / 8
/** A call is stuck if it has waited this many times as long as another call took. */
const stuckFactor = 4

/** One call's use of the window. */
export interface WindowCall {
  /** Returns null if the call need not wait. */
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
  /** Ends the wait for admission. It is set only if the call has had to wait. */
  admit?: () => void
  /** The number of requests in flight. The call occupies the window while there are any. */
  requests: number
  busySinceMs: number
  /** The total time for which the call has had requests in flight. */
  storeMs: number
  /** Null while the call waits for admission or for the store. */
  ownWorkSince: Instant | null
  ownMs: number
  /** The size of the window when the call sent its first request. */
  windowSize: number
  /** Whether it was removed from the window while it waited. Its time then says nothing about the load. */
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
  /** The calls that occupy the window, with the oldest first. */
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

  /** A new call must not overtake the waiting ones, even if there is capacity. */
  get #mustWait(): boolean {
    return this.#waitingCalls > 0 || this.#busy.size >= this.#size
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
    // Undefined until the call asks for admission, and null when it need not wait.
    let admitted: Promise<void> | null | undefined
    const admit = () => {
      if (admitted === undefined) admitted = this.#mustWait ? within(this.#enqueue(call)) : null
      return admitted
    }
    const send = async <Result>(request: () => Promise<Result>) => {
      this.#endOwnWork(call)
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

  #endOwnWork(call: Call): void {
    if (call.ownWorkSince?.ms !== undefined) call.ownMs += this.#runtime.nowMs() - call.ownWorkSince.ms
    call.ownWorkSince = null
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
    this.#waiting.add(call)
    if (call.key !== undefined) this.#waitingByKey.getOrInsertComputed(call.key, () => new Set()).add(call)
    this.#cancelProbe ??= this.#runtime.schedule(probeIntervalMs, () => this.#probe())
    return new Promise((resolve) => {
      call.admit = resolve
    })
  }

  /** Admits the newest call, which is the least likely to need what the stuck calls need. */
  #probe(): void {
    this.#start([...(this.#waiting.size > 0 ? this.#waiting : this.#late)].at(-1)!)
    this.#cancelProbe = this.#runtime.schedule(probeIntervalMs, () => this.#probe())
    this.#fill()
  }

  /** Admits a call, after the earlier calls with the same key. */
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
    if (this.#waitingCalls > 0) this.#runtime.defer(() => this.#runtime.defer(() => this.#fill()))
  }

  #end(call: Call): void {
    this.#openCalls--
    this.#dequeue(call)
    this.#busy.delete(call)
    if (call.storeMs > 0) this.#learnFrom(call)
    this.#fill()
  }

  /** Adapts the window to the time that an ended call has spent on the store. */
  #learnFrom(call: Call): void {
    const { storeMs, hasFailed, isStuck } = call
    if (!hasFailed) {
      this.#unloadedMs = this.#size === minSize ? storeMs : Math.min(this.#unloadedMs, storeMs)
      this.#removeStuckCalls(storeMs)
    }
    // Without waiting calls, the window is not what limits the load.
    if (this.#waitingCalls > 0 && !isStuck) this.#resize(call)
  }

  #removeStuckCalls(normalMs: number): void {
    const stuckSinceMs = this.#runtime.nowMs() - stuckFactor * normalMs - probeIntervalMs / 2
    for (const call of this.#busy) {
      if (call.busySinceMs >= stuckSinceMs) return
      call.isStuck = true
      this.#busy.delete(call)
    }
  }

  #resize({ storeMs, timeoutMs, windowSize, hasFailed }: Call): void {
    // The time was measured with an earlier window. Without scaling, the size would overshoot and oscillate.
    const expectedMs = (storeMs * this.#size) / windowSize
    const isSlow = hasFailed || expectedMs > Math.max(slowPart * timeoutMs, 2 * this.#unloadedMs)
    this.#size = isSlow ? Math.max(this.#size - 0.5, minSize) : Math.min(this.#size + 0.5, maxSize)
  }

  /** Admits waiting calls until the window is full. */
  #fill(): void {
    while (this.#waiting.size > 0 && this.#busy.size < this.#size) {
      const call = this.#waiting.shift()
      const isLate = this.#runtime.nowMs() >= call.startMs + call.timeoutMs / 2
      if (isLate) this.#late.add(call)
      else this.#start(call)
    }
    while (this.#late.size > 0 && this.#busy.size < this.#size) this.#start(this.#late.shift())
    if (this.#waitingCalls === 0) this.#stopProbing()
  }

  #stopProbing(): void {
    if (this.#cancelProbe === null) return
    this.#cancelProbe()
    this.#cancelProbe = null
    // An iterator keeps the earlier tables of its set alive until it advances.
    this.#waiting = new CallQueue()
    this.#late = new CallQueue()
  }
}
