/**
 * Lists the jobs of a queue, by state and by group, in one pass or page by page.
 *
 * Invariants:
 * 1. A list reads a fixed sequence of sections, each in the order of its keys, so the key of a job is a position.
 * 2. A list shows no single point in time: a job that changes its state meanwhile may be missing, or appear twice.
 */

import { asBuffer } from '../base/bytes.js'
import { InvalidArgumentError } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import type { KeyValue, WaitOptions } from '../kv/kv.js'
import { partitionOf } from '../kv/partitions.js'
import { checkGroup, idPrefixOf } from './ids.js'
import { completedInfoOf, infoOf, isCompleted, locate, queuedInfoOf, stateOf } from './inspection.js'
import type { Area, JobKey, QueueRecords, StatusRecord } from './records.js'
import type { JobInfo, JobPage, JobState, ListJobsOptions, PageJobsOptions } from './types.js'

/** A job, and the key at which it was listed. */
type Listed = readonly [key: string, job: JobInfo]

interface Section {
  readonly prefix: string
  /** Lists from a key on. */
  readonly list: (gte: string) => AsyncIterable<Listed>
}

const states: readonly string[] = ['waiting', 'delayed', 'running', 'failed', 'completed']
/** After this many unwanted jobs, a new request behind them is cheaper than reading on. */
const maxUnwantedInRow = 100
const defaultPageJobs = 100
const maxPageJobs = 1000

const keyOf = ({ key }: KeyValue) => asBuffer(key).toString()

export class JobList {
  readonly #records: QueueRecords
  readonly #state: JobState | undefined
  readonly #group: string | undefined
  readonly #options: WaitOptions
  /** How the ids of the wanted jobs begin. */
  readonly #idPrefix: string
  /** By the id of the job. They are read when the list meets a job that may be running. */
  #claims: Map<string, KeyValue> | undefined

  constructor(records: QueueRecords, { state, group, signal, timeoutMs }: ListJobsOptions) {
    if (state !== undefined && !states.includes(state))
      throw new InvalidArgumentError(`Expected \`state\` to be one of ${states.join(', ')}, got ${describe(state)}`)
    if (group !== undefined) checkGroup(group)
    this.#records = records
    this.#state = state
    this.#group = group
    this.#options = { signal, timeoutMs }
    this.#idPrefix = group === undefined ? '' : idPrefixOf(group)
  }

  /** Lists the jobs, from the beginning or from the position of a cursor. */
  async *jobs(cursor?: string): AsyncGenerator<Listed, void, void> {
    const sections = this.#sections()
    const start = cursor === undefined ? sections[0]!.prefix : this.#positionOf(cursor)
    const first = sections.findIndex(({ prefix }) => start.startsWith(prefix))
    if (first < 0) throw invalidCursor()
    for (const { prefix, list } of sections.slice(first)) yield* list(start.startsWith(prefix) ? start : prefix)
  }

  async page({ limit = defaultPageJobs, cursor }: PageJobsOptions): Promise<JobPage> {
    if (!(Number.isInteger(limit) && limit >= 1 && limit <= maxPageJobs))
      throw new InvalidArgumentError(`Expected \`limit\` to be an integer from 1 to ${maxPageJobs}, got ${limit}`)
    const jobs: JobInfo[] = []
    for await (const [key, job] of this.jobs(cursor || undefined)) {
      if (jobs.length === limit) return { jobs, next: Buffer.from(this.#query + key).toString('base64url') }
      jobs.push(job)
    }
    return { jobs, next: undefined }
  }

  /** Begins each cursor, so that one of another list is refused. */
  get #query(): string {
    return `${this.#state ?? ''}{${this.#group ?? ''}}`
  }

  #positionOf(cursor: string): string {
    const text = Buffer.from(cursor, 'base64url').toString()
    if (!text.startsWith(this.#query) || Buffer.from(text).toString('base64url') !== cursor) throw invalidCursor()
    return text.slice(this.#query.length)
  }

  get #areas(): Area[] {
    const { ungrouped, grouped } = this.#records
    return this.#group === undefined ? [ungrouped, grouped] : [grouped]
  }

  #sections(): Section[] {
    const [records, state, group] = [this.#records, this.#state, this.#group]
    const section = (prefix: string, list: (prefix: string, gte: string) => AsyncIterable<Listed>): Section => ({
      prefix,
      list: (gte) => list.call(this, prefix, gte),
    })
    const byId = (name: 'claims' | 'failed' | 'status', describeJob: DescribeJob) =>
      this.#areas.map((area) =>
        section(area[name] + this.#idPrefix, (_, gte) => this.#byId(area[name], gte, describeJob)),
      )
    const lanes = (group === undefined ? records.lanePrefixes : [records.grouped.jobs]).map((prefix) =>
      section(prefix, this.#queued),
    )
    const backlog = section(
      group === undefined ? records.backlogPrefix : records.groupKey('backlog', group),
      this.#queued,
    )
    const failed = byId('failed', (id, entry) => infoOf(id, 'failed', records.decode(entry)))
    const completed = byId('status', (id, entry) => {
      const status = records.decode<StatusRecord>(entry)
      return isCompleted(status) ? completedInfoOf(id, status) : undefined
    })
    // The claims lead to the running jobs, however many others there are.
    const running = byId('claims', (id, claim) => this.#running(id, claim))
    if (state === undefined) return [...lanes, backlog, ...failed, ...completed]
    return { waiting: [...lanes, backlog], delayed: lanes, running, failed, completed }[state]
  }

  /** Lists the keys that consist of a prefix and an id. */
  async *#byId(areaPrefix: string, gte: string, describeJob: DescribeJob): AsyncGenerator<Listed, void, void> {
    for await (const entry of this.#records.kv.scan({ ...this.#options, prefix: areaPrefix + this.#idPrefix, gte })) {
      const job = await describeJob(keyOf(entry).slice(areaPrefix.length), entry)
      if (job !== undefined) yield [keyOf(entry), job]
    }
  }

  async #running(id: string, claim: KeyValue): Promise<JobInfo | undefined> {
    const location = await locate(this.#records, id, this.#options)
    const isRunning = location !== undefined && 'job' in location && location.entry.version > 1
    return isRunning ? queuedInfoOf(location, claim, this.#records.clock.wallClockMs()) : undefined
  }

  async *#queued(prefix: string, gte: string): AsyncGenerator<Listed, void, void> {
    let start: string | null = gte
    while (start !== null) start = yield* this.#queuedFrom(prefix, start)
  }

  /** Returns where to read on if it has skipped a part of a lane, and null at the end of the prefix. */
  async *#queuedFrom(prefix: string, gte: string): AsyncGenerator<Listed, string | null, void> {
    const [records, options] = [this.#records, this.#options]
    // The lanes mix all groups, so for one group only the keys of its partition are read.
    const keysOnly = this.#group !== undefined && prefix === records.grouped.jobs
    const source = keysOnly ? partitionOf(records.kv, this.#idPrefix) : records.kv
    let unwantedInRow = 0
    for await (const found of source.scan({ ...options, prefix, gte, keysOnly })) {
      const job = records.parse(keyOf(found))!
      if (!job.id.startsWith(this.#idPrefix)) continue
      if (found.version > 1) this.#claims ??= await this.#readClaims()
      const [claim, wallClockMs] = [
        found.version > 1 ? this.#claims!.get(job.id) : undefined,
        this.#records.clock.wallClockMs(),
      ]
      const state = stateOf(job, claim, wallClockMs)
      if ((this.#state ?? state) !== state) {
        const end = ++unwantedInRow >= maxUnwantedInRow ? this.#endOfState(job, state) : ''
        if (end > job.key) return end
        continue
      }
      unwantedInRow = 0
      const entry = keysOnly ? await records.kv.get(job.key, options) : found
      if (entry !== undefined)
        yield [job.key, queuedInfoOf({ job, entry, record: records.decode(entry) }, claim, wallClockMs)]
    }
    return null
  }

  /** Returns a key up to which the rest of a job's lane has no wanted jobs. */
  #endOfState(job: JobKey, state: JobState): string {
    const records = this.#records
    if (state === 'delayed') return records.endOfDelayed(job, this.#records.clock.wallClockMs())
    return this.#state === 'delayed'
      ? records.positionInLane(job, Math.floor(this.#records.clock.wallClockMs()) + 1)
      : ''
  }

  async #readClaims(): Promise<Map<string, KeyValue>> {
    const found = new Map<string, KeyValue>()
    for (const { claims } of this.#areas)
      for await (const claim of this.#records.kv.scan({ ...this.#options, prefix: claims + this.#idPrefix }))
        found.set(keyOf(claim).slice(claims.length), claim)
    return found
  }
}

type DescribeJob = (id: string, entry: KeyValue) => Promise<JobInfo | undefined> | JobInfo | undefined

function invalidCursor(): InvalidArgumentError {
  return new InvalidArgumentError(
    'Expected `cursor` to be that of a page of this queue with the same `state` and `group`: start again without it',
    'BAD_CURSOR',
  )
}
