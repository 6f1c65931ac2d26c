/**
 * ClusterClock gives a member or a client the store's time: the median of the members' wall clocks. It reads those
 * clocks, and keeps a correction to this process's own (docs/internals/time.md).
 *
 * Invariants:
 * 1. A reading is a range, as wide as its request took, and the correction moves only as far as the ranges demand. A
 *    slow response therefore changes nothing, and the time does not jitter.
 * 2. A clock that agrees with the store's time is used as it is. So is any clock in a cluster of one or two members.
 * 3. Once the time is known, neither a silent member nor a jump of this process's clock changes it.
 * 4. A member passes on only a time that other clocks have confirmed.
 */
import { inBackground } from '../base/background.js'
import { ControlLoop } from '../base/control-loop.js'
import type { NodeId } from '../base/node-id.js'
import type { StoreClock } from '../base/store-clock.js'
import type { ClusterContext } from '../shard/router.js'
import { askClock } from './peer-clocks.js'

/** The bounds of the correction that would make this process's clock show the same as another. */
interface Range {
  readonly minMs: number
  readonly maxMs: number
}

/** Fewer clocks cannot outvote a wrong one. */
const minClocks = 3
/** Clocks that differ by no more than this agree, and a smaller step of a clock is not a jump. */
const toleranceMs = 250
const requestTimeoutMs = 1000
/** The interval between readings grows with the cluster, so that the number of requests per second does not. */
const intervalPerMemberMs = 3000
const settlingIntervalMs = 200
/** How long after the first response a process waits for the other members, which may only be starting. */
const patienceMs = 3000
const ownClock: Range = { minMs: 0, maxMs: 0 }
const unknownClock: Range = { minMs: Number.NEGATIVE_INFINITY, maxMs: Number.POSITIVE_INFINITY }

export class ClusterClock implements StoreClock {
  readonly #context: ClusterContext
  readonly #isMember: boolean
  readonly #loop: ControlLoop
  /** The last reading of each other member. It is kept while the member is silent. */
  #readings = new Map<NodeId, Range>()
  readonly #asking = new Set<NodeId>()
  #correctionMs = 0
  /** The wall clock minus the monotonic clock. A change shows that the former was set, or the machine was suspended. */
  #ownOffsetMs: number
  #isConfirmed = false
  #settling: PromiseWithResolvers<void> | undefined = Promise.withResolvers()
  #patientUntilMs: number | undefined
  #isStarted = false

  constructor(context: ClusterContext, role: 'member' | 'client') {
    this.#context = context
    this.#isMember = role === 'member'
    this.#loop = new ControlLoop(context.runtime, () => this.#readAll())
    this.#ownOffsetMs = this.#readOwnOffset()
  }

  /** Begins to read the members' clocks. Call it once the node belongs to its cluster. */
  start(): void {
    this.#isStarted = true
    let members = this.#members().join()
    this.#context.router.onUpdate(() => {
      const before = members
      members = this.#members().join()
      if (members !== before) this.#loop.wake()
    })
    this.#loop.runNow()
  }

  wallClockMs(): number {
    return this.#followOwnClock() + this.#correctionMs
  }

  get settling(): Promise<void> | undefined {
    this.#followOwnClock()
    return this.#settling?.promise
  }

  /** How far this process's clock is ahead of the store's time. It is 0 while the two agree. */
  get offsetMs(): number {
    this.#followOwnClock()
    return 0 - this.#correctionMs
  }

  /** The store's time, unless it may be only this process's own. */
  confirmedMs(): number | undefined {
    return this.settling === undefined && this.#isConfirmed ? this.wallClockMs() : undefined
  }

  close(): void {
    this.#loop.close()
    this.#settle()
  }

  /** Returns this process's wall clock. After a jump, the store's time goes on by the monotonic clock until it is read. */
  #followOwnClock(): number {
    const { runtime } = this.#context
    const ownMs = runtime.wallClockMs()
    if (Math.abs(ownMs - runtime.nowMs() - this.#ownOffsetMs) <= toleranceMs) return ownMs
    // The thread may merely have been interrupted between the two clocks.
    const jumpMs = Math.round(this.#readOwnOffset() - this.#ownOffsetMs)
    if (Math.abs(jumpMs) <= toleranceMs) return ownMs
    this.#ownOffsetMs += jumpMs
    this.#readings = new Map()
    if (this.#isConfirmed) this.#correctionMs -= jumpMs
    if (this.#isStarted && !this.#loop.signal.aborted && this.#members().length >= minClocks) {
      this.#settling ??= Promise.withResolvers()
      this.#loop.wake()
    }
    return runtime.wallClockMs()
  }

  #readOwnOffset(): number {
    const { runtime } = this.#context
    return runtime.wallClockMs() - runtime.nowMs()
  }

  /** A member that is joining counts itself, although the map does not list it yet. */
  #members(): NodeId[] {
    const { nodeId, router } = this.#context
    return [...new Set([...router.map.nodes.map(({ id }) => id), ...(this.#isMember ? [nodeId] : [])])]
  }

  #readAll(): void {
    const { nodeId, runtime } = this.#context
    this.#followOwnClock()
    const members = this.#members()
    for (const node of this.#readings.keys()) if (!members.includes(node)) this.#readings.delete(node)
    if (members.length < minClocks) {
      this.#correctionMs = 0
      this.#isConfirmed = false
      this.#settle()
      return
    }
    if (this.#patientUntilMs !== undefined && runtime.nowMs() >= this.#patientUntilMs) {
      this.#settle()
      this.#update(undefined)
    }
    for (const node of members) if (node !== nodeId && !this.#asking.has(node)) inBackground(this.#read(node))
    this.#loop.wakeWithin(this.#settling === undefined ? members.length * intervalPerMemberMs : settlingIntervalMs)
  }

  async #read(node: NodeId): Promise<void> {
    const { runtime } = this.#context
    const sentMs = this.#followOwnClock()
    const readings = this.#readings
    this.#asking.add(node)
    const { response, failure } = await askClock(this.#context, node, requestTimeoutMs)
    this.#asking.delete(node)
    const receivedMs = this.#followOwnClock()
    // The own clock has jumped during the request.
    if (readings !== this.#readings || this.#loop.signal.aborted || failure === 'silent') return
    // A member of 0.5.0 refuses a client with restricted permissions.
    if (response === undefined) return this.#settle()
    // Each clock is rounded down to a millisecond.
    const rangeOf = (timeMs: number) => ({
      minMs: Math.floor(timeMs - receivedMs) - 1,
      maxMs: Math.ceil(timeMs - sentMs) + 1,
    })
    readings.set(node, rangeOf(response.wallClockMs))
    if (this.#settling !== undefined) this.#patientUntilMs ??= runtime.nowMs() + patienceMs
    this.#update(response.storeTimeMs === undefined ? undefined : rangeOf(response.storeTimeMs))
  }

  /** `reported` is the store's time according to the member that has just responded. */
  #update(reported: Range | undefined): void {
    const { nodeId } = this.#context
    const members = this.#members()
    if (members.length < minClocks) return
    const clocks = members.map((node) => (node === nodeId ? ownClock : (this.#readings.get(node) ?? unknownClock)))
    const known = clocks.filter((clock) => clock !== unknownClock)
    // The median lies within these bounds, whatever the unknown clocks show.
    const bounds = medianOf(clocks)
    const isNarrow = bounds.maxMs - bounds.minMs <= toleranceMs
    const isEnough = known.length >= (this.#settling === undefined ? minClocks : members.length)
    const estimate = isNarrow ? bounds : (reported ?? (isEnough ? medianOf(known) : undefined))
    if (estimate === undefined) return
    const correctionMs = clamp(clamp(this.#correctionMs, estimate), bounds)
    this.#correctionMs = Math.abs(correctionMs) <= toleranceMs ? 0 : correctionMs
    this.#isConfirmed = true
    this.#settle()
  }

  #settle(): void {
    this.#settling?.resolve()
    this.#settling = this.#patientUntilMs = undefined
  }
}

/** Of the two clocks in the middle of an even number, the earlier counts. Their mean might be a time that none shows. */
function medianOf(clocks: readonly Range[]): Range {
  const median = (values: number[]) => values.sort((one, other) => one - other)[(values.length - 1) >> 1]!
  return { minMs: median(clocks.map(({ minMs }) => minMs)), maxMs: median(clocks.map(({ maxMs }) => maxMs)) }
}

const clamp = (valueMs: number, { minMs, maxMs }: Range): number => Math.min(Math.max(valueMs, minMs), maxMs)
