/**
 * GroupStarts sends a worker's claims on jobs of groups, so that they obey the pause and the rate of their group, and
 * wait for an aborted handler to end.
 *
 * Invariants:
 * 1. Every claim is conditional on the group's settings, so none follows a pause.
 * 2. A group that has nothing of the kind costs no read: the claim assumes so, and its failure says otherwise.
 * 3. A job that may not start yet holds neither a slot nor a claim.
 */

import type { KeyValue, TxnResult } from '../../kv/kv.js'
import { groupOf } from '../ids.js'
import { intervalMsOf, planStarts } from '../limits/rate.js'
import type { JobRecord } from '../records.js'
import type { Candidate } from '../search.js'
import { bytesOf, type JobWrite, type WriteBatcher } from '../write-batcher.js'
import type { GroupChange, GroupContext } from './group-change.js'
import type { GroupWriter } from './group-writer.js'

/** The job may not start yet. The worker tries it again after this time. */
export interface TooEarly {
  readonly waitMs: number
}

interface Request {
  readonly job: Candidate
  /** The job's record without this claim. */
  readonly record: JobRecord
  readonly write: JobWrite
  /** Set by the latest run of the step. A job that was moved counts as lost. */
  verdict?: 'claimed' | TooEarly | { readonly claim: KeyValue | undefined }
}

/** The claims of one group that share a step. */
interface Round {
  readonly requests: Request[]
  bytes: number
  revision?: Promise<number>
}

/**
 * A job that must wait longer gets a later due time, so that no worker keeps it in memory. That happens only once, or
 * workers whose clocks disagree would move it back and forth.
 */
const maxWaitMs = 1000
const stoppingPollMs = 100
const maxRoundClaims = 128
const maxRoundBytes = 256 * 1024
const maxGatedGroups = 10_000

export class GroupStarts {
  readonly #context: GroupContext
  readonly #writer: GroupWriter
  readonly #batcher: WriteBatcher
  /** The groups that had settings or an aborted handler at their last claim. It is only a hint. */
  readonly #gated = new Set<string>()
  readonly #open = new Map<string, Round>()

  constructor(context: GroupContext, writer: GroupWriter, batcher: WriteBatcher) {
    this.#context = context
    this.#writer = writer
    this.#batcher = batcher
  }

  /** Like a `txn` of the write, whose `else` must read the job's claim. */
  async claim(job: Candidate, record: JobRecord, write: JobWrite): Promise<TxnResult | TooEarly> {
    const { records, configuration } = this.#context
    const group = groupOf(job.id)!
    if (!this.#gated.has(group) && (await configuration.current()).perGroup?.rate === undefined) {
      const gates = [records.groupKey('limits', group), records.groupKey('stopping', group)]
      const result = await this.#batcher.write(job.id, {
        if: [...write.if!, ...gates.map((key) => ({ key, absent: true }))],
        then: write.then,
        else: [...write.else!, ...gates.map((get) => ({ get }))],
      })
      if (result.succeeded || !result.results.slice(1).some(Boolean)) return result
    }
    const request: Request = { job, record, write }
    const revision = await this.#join(group, request)
    const verdict = request.verdict!
    if (verdict === 'claimed') return { succeeded: true, revision, results: [] }
    return 'claim' in verdict ? { succeeded: false, revision, results: [verdict.claim] } : verdict
  }

  #join(group: string, request: Request): Promise<number> {
    const bytes = bytesOf(request.write.then)
    const open = this.#open.get(group)
    if (open !== undefined && open.requests.length < maxRoundClaims && open.bytes + bytes <= maxRoundBytes) {
      open.requests.push(request)
      open.bytes += bytes
      return open.revision!
    }
    const round: Round = { requests: [request], bytes }
    this.#open.set(group, round)
    const close = () => {
      if (this.#open.get(group) === round) this.#open.delete(group)
      return round.requests
    }
    const running = this.#writer.run(group, {}, (change) => this.#decide(change, close()))
    round.revision = running.finally(close).then(({ revision }) => revision)
    return round.revision
  }

  async #decide(change: GroupChange, requests: readonly Request[]): Promise<void> {
    const { group, limits, holds } = change
    const [isFree, unclaimed] = await Promise.all([holds.isEmpty(), this.#unclaimedOf(change, requests)])
    if (this.#gated.size >= maxGatedGroups) this.#gated.clear()
    if (limits === undefined && isFree) this.#gated.delete(group)
    else this.#gated.add(group)
    if (limits?.paused) for (const { job, record } of unclaimed) change.giveBack(job, record)
    else if (!isFree) for (const request of unclaimed) request.verdict = { waitMs: stoppingPollMs }
    else if (unclaimed.length > 0) await this.#start(change, unclaimed)
  }

  /** Marks all requests as lost, and resolves to those whose jobs are still unclaimed, in the order of the group. */
  async #unclaimedOf({ access }: GroupChange, requests: readonly Request[]): Promise<Request[]> {
    const checks = requests.map(async (request) => {
      const { key, id, revision } = request.job
      const [entry, claim] = await Promise.all([access.read(key), access.read(this.#context.records.claimKey(id))])
      request.verdict = { claim }
      return entry?.revision === revision && claim === undefined ? [request] : []
    })
    return (await Promise.all(checks)).flat().sort((one, other) => one.record.turn!.number - other.record.turn!.number)
  }

  async #start(change: GroupChange, requests: readonly Request[]): Promise<void> {
    const { records } = this.#context
    const { count, waitMs, intervalMs } = await this.#takeStarts(change, requests.length)
    for (const [index, request] of requests.entries()) {
      const { job, record, write } = request
      // Each job waits for its own start, or all of them would ask again for the next one.
      const delayMs = waitMs + (index - count) * intervalMs
      if (index < count) {
        change.write(write.then)
        request.verdict = 'claimed'
      } else if (delayMs <= maxWaitMs || job.maxWaitMs !== undefined) request.verdict = { waitMs: delayMs }
      else
        change.write([{ delete: job.key }, ...records.throttle(job.id, record, delayMs, records.clock.wallClockMs())])
    }
  }

  /** Resolves to how many jobs may start, and to the times until the next start and between the further ones. */
  async #takeStarts(change: GroupChange, wanted: number) {
    const { records } = this.#context
    const { access, group, rate } = change
    if (rate === undefined) return { count: wanted, waitMs: 0, intervalMs: 0 }
    const intervalMs = intervalMsOf(rate)
    const starts = await planStarts(records, `${records.groupKey('rate', group)}/`, rate, wanted, access.options)
    if (starts.count === 0) return { count: 0, waitMs: starts.waitMs, intervalMs }
    const isCurrent = await access.holds(starts.if.map(({ key, revision }) => ({ key: String(key), revision })))
    if (isCurrent) change.write(starts.then)
    return { count: isCurrent ? starts.count : 0, waitMs: intervalMs, intervalMs }
  }
}
