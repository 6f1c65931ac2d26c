/**
 * GroupChange collects the changes of one job group for one write, and then gives the free places to its backlog.
 *
 * A group has as many places as its concurrency. Only a job with a place is in a lane, where workers find it, and it
 * keeps the place through retries and crashes. Every write that adds a job to a group, or takes one out, comes from
 * here.
 *
 * Invariants:
 * 1. `admitted` is the number of jobs that have a place. It rises only up to the limit.
 * 2. Places go to the backlog in the order of its numbers, which is the order of the commits that added its jobs.
 * 3. The state is read before the backlog, and every addition to the backlog rewrites it. A write that is conditional
 *    on the state therefore knows the end of the backlog.
 * 4. Passing on a place does not touch the state, so it conflicts with no producer.
 * 5. A group without jobs has no state.
 */

import { asBuffer } from '../../base/bytes.js'
import { OverloadedError } from '../../base/errors.js'
import type { Runtime } from '../../base/runtime.js'
import type { BatchOperation, KeyValue, PutOperation } from '../../kv/kv.js'
import type { Access } from '../access.js'
import { type Due, dueNow, timed } from '../due.js'
import { describeGroup } from '../errors.js'
import type { StoredConfiguration } from '../limits/configuration.js'
import type { GroupLimits, QueueConfiguration, Rate } from '../limits/types.js'
import { type JobKey, type JobRecord, type QueueRecords, timedPriority } from '../records.js'
import { Holds } from './holds.js'
import type { ReadAhead, Waiting } from './read-ahead.js'

export interface GroupContext {
  readonly records: QueueRecords
  readonly runtime: Runtime
  readonly configuration: StoredConfiguration
}

export interface GroupState {
  /** No job of the backlog has a lower number. Reading from here avoids the tombstones of earlier jobs. */
  first: number
  /** The number of the next job that is added. */
  next: number
  admitted: number
  /** At most this many jobs of the backlog had a place before a pause. Only they can precede a job that has one. */
  returned: number
}

interface Entrant {
  readonly id: string
  readonly turn: NonNullable<JobRecord['turn']>
  readonly value: PutOperation['value']
  /** It applies if the job gets a place at once. */
  readonly due?: Due | undefined
}

/** The most jobs that one write takes from the backlog. Later writes fill the remaining places. */
const maxMoves = 128

export class GroupChange {
  readonly holds: Holds
  readonly #context: GroupContext
  readonly #readAhead: ReadAhead
  readonly #defaults: GroupLimits
  readonly #stored: GroupState | undefined
  readonly #state: GroupState
  /** The end of the stored backlog. */
  readonly #end: number
  #limits: QueueConfiguration | undefined
  readonly #writes: BatchOperation[] = []
  readonly #entrants: Entrant[] = []
  /** The keys that this change deletes from the backlog. */
  readonly #removed = new Set<string>()
  #hasReadFirst = false
  /** The lowest number that this change returns to the backlog, where its own reads do not see it. */
  #lowestReturned: number | undefined
  /** Whether a concurrent change of the state could leave the group idle, or with a free place, unnoticed by both. */
  #needsState = false
  /** Whether places remain free although the backlog may have more jobs. */
  isUnfinished = false

  static async load(context: GroupContext, readAhead: ReadAhead, access: Access, group: string): Promise<GroupChange> {
    const { records, configuration } = context
    const [state, limits, { perGroup = {} }] = await Promise.all([
      access.read(records.groupKey('state', group)),
      access.read(records.groupKey('limits', group)),
      configuration.current(access.options),
    ])
    return new GroupChange(context, readAhead, access, group, [state, limits], perGroup)
  }

  private constructor(
    context: GroupContext,
    readAhead: ReadAhead,
    readonly access: Access,
    readonly group: string,
    [state, limits]: readonly (KeyValue | undefined)[],
    defaults: GroupLimits,
  ) {
    const { records } = context
    this.holds = new Holds(records, access, group)
    this.#context = context
    this.#readAhead = readAhead
    this.#defaults = defaults
    this.#stored = state && records.decode<GroupState>(state)
    this.#limits = limits && records.decode<QueueConfiguration>(limits)
    // Any first number is correct. One from the clock lies behind the tombstones of the group's earlier jobs.
    const first = (Math.floor(records.clock.wallClockMs()) % 4e12) * 1000
    this.#state = { first, next: first, admitted: 0, returned: 0, ...this.#stored }
    this.#end = this.#state.next
  }

  /** The settings of this group that differ from those of the queue. */
  get limits(): QueueConfiguration | undefined {
    return this.#limits
  }

  set limits(limits: QueueConfiguration | undefined) {
    const key = this.#context.records.groupKey('limits', this.group)
    if (JSON.stringify(limits) === JSON.stringify(this.#limits)) return
    this.#limits = limits
    this.#needsState = true
    this.write([limits === undefined ? { delete: key } : this.#context.records.put(key, limits)])
  }

  get rate(): Rate | undefined {
    return this.#limits?.rate ?? this.#defaults.rate
  }

  get #places(): number {
    return this.#limits?.paused ? 0 : (this.#limits?.concurrency ?? this.#defaults.concurrency ?? 1)
  }

  /** Adds writes to the change. */
  write(writes: readonly BatchOperation[]): void {
    this.#writes.push(...writes)
  }

  /** Throws OverloadedError if the group has this many jobs. A cancelled job counts until those before it have left. */
  async checkCapacity(maxJobs: number): Promise<void> {
    const state = this.#state
    const isFull = () => state.admitted + state.next - state.first >= maxJobs
    if (isFull() && !this.#hasReadFirst) await this.#readBacklog(1)
    if (isFull())
      throw new OverloadedError(
        `${describeGroup(this.#context.records.name, this.group)} has reached its limit of ${maxJobs} jobs: try again later, raise the concurrency of the group, or raise \`maxJobs\``,
      )
  }

  /**
   * Adds a job behind all others. Its record is encoded, so that later changes of the caller's data cannot reach it.
   */
  append(id: string, encoded: PutOperation['value'], due?: Due): void {
    const { records } = this.#context
    const turn = { number: this.#state.next++, sinceMs: Math.floor(records.clock.wallClockMs()) }
    const record = JSON.parse(Buffer.from(encoded).toString()) as JobRecord
    this.#entrants.push({ id, turn, value: records.json.encode({ ...record, turn }), due })
  }

  /** Notes that the caller's writes take a job out of the group. */
  leave(job: JobKey, { turn }: JobRecord): void {
    const state = this.#state
    if (job.kind === 'backlog') {
      this.#removed.add(job.key)
      this.#needsState = true
      return
    }
    // The state is an ordinary key, which the application may have deleted.
    state.admitted = Math.max(0, state.admitted - 1)
    if (state.returned === 0) state.first = Math.min(Math.max(state.first, turn!.number + 1), this.#end)
  }

  /** Returns a job with a place to its position in the backlog. The group must be paused. */
  giveBack(job: JobKey, record: JobRecord): void {
    const { records } = this.#context
    const state = this.#state
    const turn = record.turn!
    state.admitted = Math.max(0, state.admitted - 1)
    state.returned++
    this.#lowestReturned = Math.min(this.#lowestReturned ?? turn.number, turn.number)
    this.write([{ delete: job.key }, ...this.#toBacklog({ id: job.id, turn, value: records.json.encode(record) })])
  }

  /** Fills the free places, and resolves to all writes of the change. */
  async finish(): Promise<BatchOperation[]> {
    const state = this.#state
    const isDrained = this.#lowestReturned === undefined && (await this.#admitBacklog())
    state.first = Math.min(state.first, this.#lowestReturned ?? state.first)
    for (const entrant of this.#entrants) {
      if (isDrained && state.first === entrant.turn.number && state.admitted < this.#places) {
        this.#admit(entrant.id, entrant.value, entrant.due)
        state.first++
      } else this.write(this.#toBacklog(entrant))
    }
    this.isUnfinished = !isDrained && state.admitted < this.#places
    this.#writeState(isDrained && state.admitted === 0 && this.#entrants.length === 0)
    return [...this.#writes, ...this.holds.writes]
  }

  /** Resolves to whether the stored backlog is now known to be empty. */
  async #admitBacklog(): Promise<boolean> {
    const state = this.#state
    const { maxBatchOperations } = this.#context.records.kv.context.limits
    const free = Math.min(this.#places - state.admitted, maxMoves, Math.ceil(maxBatchOperations / 16))
    // Without a job that has a place, the state stays only if the backlog has one.
    const mayBeIdle = state.admitted === 0 && state.next === this.#end
    if (free <= 0 && !mayBeIdle) return false
    const successor = await this.#knownSuccessor(free)
    const { jobs, isComplete } = successor
      ? { jobs: [successor], isComplete: false }
      : await this.#readBacklog(Math.max(free, 1))
    if (free <= 0) return isComplete && jobs.length === 0
    for (const { job, number, value } of jobs) {
      this.write([{ delete: job.key }])
      this.#admit(job.id, value)
      state.first = number + 1
      state.returned = Math.max(0, state.returned - 1)
    }
    if (isComplete) Object.assign(state, { first: this.#end, returned: 0 })
    return isComplete
  }

  /** Only in a group with one place does a job that ends know the number from which its successor must be sought. */
  get #mayReadAhead(): boolean {
    return this.#places === 1 && this.#state.returned === 0 && this.#removed.size === 0 && !this.access.isTransaction
  }

  async #knownSuccessor(free: number): Promise<Waiting | undefined> {
    const known = free === 1 && this.#mayReadAhead && this.#readAhead.firstFrom(this.group, this.#state.first)
    if (!known || known.number >= this.#end) return undefined
    return (await this.access.holds([{ key: known.job.key, revision: known.revision }])) ? known : undefined
  }

  /** Reads the first jobs of the stored backlog, and moves `first` up to them. */
  async #readBacklog(count: number): Promise<{ jobs: Waiting[]; isComplete: boolean }> {
    const { records } = this.#context
    const [state, group, needed] = [this.#state, this.group, count + this.#removed.size]
    this.#hasReadFirst = true
    if (state.first >= this.#end) return { jobs: [], isComplete: true }
    const range = { gte: records.backlogAt(group, state.first), lt: records.backlogAt(group, this.#end) }
    const { entries, last } = await this.access.scan(
      range,
      this.#mayReadAhead ? this.#readAhead.countFor(group) : needed,
    )
    const found = entries.map(({ key, value, revision }) => {
      const job = records.parse(asBuffer(key).toString())!
      return { job, number: records.numberInBacklog(job), value, revision }
    })
    if (this.#mayReadAhead) this.#readAhead.keep(group, state.first, found)
    for (const { job } of found.slice(needed)) this.access.waive(job.key)
    const jobs = found.filter(({ job }) => !this.#removed.has(job.key))
    state.first = found[0]?.number ?? this.#end
    return { jobs: jobs.slice(0, count), isComplete: last === undefined && jobs.length <= count }
  }

  #admit(id: string, value: PutOperation['value'], due = dueNow(this.#context.records.clock)): void {
    const { records } = this.#context
    const lane = records.priorityPrefix(records.grouped, due.rank === timed ? timedPriority : 0)
    this.#state.admitted++
    this.write(records.track(lane, due, id, value))
  }

  #toBacklog({ id, turn, value }: Entrant): PutOperation[] {
    const { records } = this.#context
    return records.track(records.backlogAt(this.group, turn.number), { dueMs: turn.sinceMs, rank: 0 }, id, value)
  }

  #writeState(isIdle: boolean): void {
    const { records } = this.#context
    const [key, stored, state] = [records.groupKey('state', this.group), this.#stored, this.#state]
    if (isIdle) return this.write(stored === undefined ? [] : [{ delete: key }])
    if (stored?.next !== state.next || stored.admitted !== state.admitted || stored.returned !== state.returned)
      return this.write([records.put(key, state)])
    if (!this.#needsState) this.access.waive(key)
  }
}
