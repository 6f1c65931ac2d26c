/**
 * TwoPhaseCommit commits the footprint of an attempt, as described in docs/internals/transactions.md. The keys in the
 * home's group are checked and written by the commit itself. All other keys are prepared before it, and so are the
 * ranges, unless the home's group has served the whole attempt.
 *
 * Invariants:
 * 1. The commit is sent only after every part is prepared, and the ranges are validated under their locks.
 * 2. Parts are aborted only before the commit is sent, or after the home's log has refused it. If its outcome is
 *    unknown, they are left to the recovery.
 * 3. Each run of the protocol has a new id.
 */

import type { AwaitWithin } from '../../../base/await-within.js'
import { fromLatin1, toLatin1 } from '../../../base/bytes.js'
import { Reader } from '../../../base/codec.js'
import { NoSpaceError, OutcomeUnknownError, RefusedError, UnavailableError } from '../../../base/errors.js'
import { jitter } from '../../../base/retry.js'
import type { Runtime } from '../../../base/runtime.js'
import { pause } from '../../../base/waiting.js'
import type { LeaseHandle } from '../../../kv/calls/lease-handle.js'
import {
  type AttemptFootprint,
  type Committed,
  type Conflict,
  hasPredictions,
  type Remaining,
} from '../../../kv/transactions/backend.js'
import {
  type CommitStep,
  maxRecoveryDelayMs,
  readNumbers,
  recoveryDelayMs,
  type ShardFootprint,
  StepAction,
  StepOutcome,
  transactionIdBytes,
} from '../../../protocol/entries/commit-step.js'
import {
  type Access,
  type Footprint,
  isSum,
  type KeyRead,
  type KeyWrite,
  type TextRange,
  type Ticket,
  withLockedSums,
} from '../../../protocol/keys/footprint.js'
import { indexPrefix } from '../../../protocol/keys/reserved-keys.js'
import { leaseFullError, leaseLostError } from '../operations.js'
import type { StepResult, TransactionRequests } from './requests.js'
import type { Resolver } from './resolver.js'
import { validateReads } from './validation.js'

/** The longest pause before the protocol is repeated because a shard has too many unfinished transactions. */
const maxFullPauseMs = 50
/** The limit for the bounds of an attempt's ranges, summed over all shards. Beyond it, wider ranges are locked. */
const maxLockedRangeBytes = 4 * 1024 * 1024

export interface TwoPhaseCommitOptions {
  readonly runtime: Runtime
  readonly requests: TransactionRequests
  readonly resolver: Resolver
  readonly awaitWithin: AwaitWithin
}

/** One run of the protocol. */
interface Run {
  readonly footprint: AttemptFootprint
  readonly ticket: Ticket | null
  readonly remaining: Remaining
  readonly home: number
  readonly recoveryDelayMs: number
  /** Whether the commit may contain the keys of the home only, because the router was wrong about its group. */
  readonly isHomeAlone: boolean
}

interface Plan extends Pick<CommitStep, 'parts' | 'scanned'> {
  readonly toPrepare: readonly ShardFootprint[]
}

interface MutableFootprint {
  readonly reads: KeyRead[]
  readonly writes: KeyWrite[]
  ranges: TextRange[]
}

export class TwoPhaseCommit {
  readonly #options: TwoPhaseCommitOptions
  /** The generations of the shards that have refused a commit. All others are assumed to be 0. */
  readonly #generations = new Map<number, number>()

  constructor(options: TwoPhaseCommitOptions) {
    this.#options = options
  }

  /**
   * Commits an attempt whose leases are registered. A refusal that says nothing about the attempt's reads repeats only
   * the protocol, which checks the reads again.
   */
  async commit(
    footprint: AttemptFootprint,
    ticket: Ticket | null,
    remaining: Remaining,
  ): Promise<Conflict | Committed> {
    const { runtime } = this.#options
    const home = this.#homeOf(footprint)
    for (let run: Run = { footprint, ticket, remaining, home, recoveryDelayMs, isHomeAlone: false }; ;) {
      const startMs = runtime.nowMs()
      const plan = this.#plan(run)
      if (plan.toPrepare.length > 0 && hasPredictions(footprint)) return { name: undefined, mustRunAlone: true }
      const { outcome, revision, body } = await this.#run(run, plan)
      switch (outcome) {
        case StepOutcome.done:
          return { revision, predicted: body && predictedRevisions(plan, body) }
        case StepOutcome.conflict:
          return { name: body && toLatin1(body) }
        case StepOutcome.sumRefused:
          return { name: toLatin1(body!), isSumRefused: true }
        case StepOutcome.aborted: {
          this.#generations.set(home, revision)
          const neededMs = Math.ceil(2 * (runtime.nowMs() - startMs))
          run = { ...run, recoveryDelayMs: Math.min(Math.max(run.recoveryDelayMs, neededMs), maxRecoveryDelayMs) }
          break
        }
        case StepOutcome.moved:
          run = { ...run, isHomeAlone: true }
          break
        case StepOutcome.full:
          await pause(runtime, jitter(runtime, maxFullPauseMs, 0, 1), remaining().signal)
          break
        default:
          throw outcome === StepOutcome.leaseLost ? leaseLostError() : leaseFullError()
      }
    }
  }

  /** A counter is the home if there is one, because sums that are prepared would wait for each other's locks. */
  #homeOf({ reads, writes }: Footprint): number {
    return this.#options.requests.shardOf((writes.find(isSum) ?? writes[0] ?? reads[0]!).name)
  }

  /** Returns what the commit of a footprint needs. Only the sums in the home's group can pass other sums. */
  accessOf(footprint: Footprint): Access {
    if (!footprint.writes.some(isSum)) return footprint
    const { requests } = this.#options
    const homeGroup = requests.router.groupOf(this.#homeOf(footprint))
    return withLockedSums(footprint, (name) => requests.router.groupOf(requests.shardOf(name)) !== homeGroup)
  }

  /** Registers each lease with the shards of its keys, so that the keys can be attached. */
  async registerLeases({ writes }: AttemptFootprint, remaining: Remaining): Promise<void> {
    const shards = new Map<LeaseHandle, Set<number>>()
    for (const { name, lease } of writes)
      if (lease !== undefined)
        shards.getOrInsertComputed(lease, () => new Set()).add(this.#options.requests.shardOf(name))
    const options = remaining()
    await Promise.all([...shards].flatMap(([lease, own]) => [...own].map((shard) => lease.attach(shard, options))))
  }

  /** Resolves to the result of the commit, or to the refusal that prevented it. */
  #run(run: Run, plan: Plan): Promise<StepResult> {
    if (plan.toPrepare.length > 0) return this.#runBothPhases(run, plan)
    const { ticket, remaining, home } = run
    const { parts, scanned } = plan
    return this.#options.requests.step(
      home,
      { action: StepAction.commit, ticket, prepared: null, parts, scanned },
      remaining(),
    )
  }

  async #runBothPhases(run: Run, { parts, toPrepare }: Plan): Promise<StepResult> {
    const { runtime, requests, resolver } = this.#options
    const { ticket, remaining, home } = run
    const id = toLatin1(runtime.randomBytes(transactionIdBytes))
    const generation = this.#generations.get(home) ?? 0
    const shards = toPrepare.map(({ shard }) => shard)
    let result: StepResult | null
    let commitOptions: ReturnType<Remaining>
    try {
      result = await this.#prepare(run, id, generation, toPrepare)
      commitOptions = remaining()
    } catch (error) {
      void resolver.resolve(id, shards, false)
      if (!(error instanceof OutcomeUnknownError)) throw error
      throw new UnavailableError('The transaction could not be prepared; nothing was written', 'UNAVAILABLE', {
        cause: error,
      })
    }
    const written = toPrepare.filter(({ footprint }) => footprint.writes.length > 0).map(({ shard }) => shard)
    const prepared = { id, generation, shards: written }
    try {
      result ??= await requests.step(home, { action: StepAction.commit, ticket, prepared, parts }, commitOptions)
    } catch (error) {
      // These two errors follow a refusal by the home's log.
      const isRefused =
        error instanceof NoSpaceError || (error instanceof RefusedError && error.code === 'INDEX_MISMATCH')
      if (isRefused) void resolver.resolve(id, shards, false)
      throw error
    }
    const isCommitted = result.outcome === StepOutcome.done
    const resolved = resolver.resolve(id, shards, isCommitted, isCommitted && written.length > 0 ? home : undefined)
    // Waiting keeps the caller from meeting its own locks. The outcome is final, whether or not the wait ends early.
    await this.#options.awaitWithin(resolved, remaining, 'the locks were released').catch(() => {})
    return result
  }

  /** Divides the footprint by shard into the parts of the commit, and those to prepare. */
  #plan({ footprint, home, isHomeAlone }: Run): Plan {
    const { requests } = this.#options
    const { router } = requests
    const committed = new Map<number, MutableFootprint>()
    const prepared = new Map<number, MutableFootprint>()
    const partOf = (name: string) => {
      const shard = requests.shardOf(name)
      const isWithHome = isHomeAlone ? shard === home : router.groupOf(shard) === router.groupOf(home)
      return (isWithHome ? committed : prepared).getOrInsertComputed(shard, emptyFootprint)
    }
    for (const read of footprint.reads) partOf(read.name).reads.push(read)
    for (const write of footprint.writes) partOf(write.name).writes.push(write)
    const isOneStep = prepared.size === 0 && !isHomeAlone
    const scanned = isOneStep ? scannedIn(router.groupOf(home), footprint) : undefined
    for (const range of scanned ? [] : footprint.ranges)
      for (const shard of requests.shardsOf(range))
        prepared.getOrInsertComputed(shard, emptyFootprint).ranges.push(range)
    for (const part of prepared.values()) part.ranges = widened(part.ranges, maxLockedRangeBytes / prepared.size)
    return { parts: listOf(committed), scanned, toPrepare: listOf(prepared) }
  }

  /** Locks the parts and validates the ranges. Resolves to null if the commit may be sent, and otherwise to a refusal. */
  async #prepare(
    run: Run,
    id: string,
    generation: number,
    parts: readonly ShardFootprint[],
  ): Promise<StepResult | null> {
    const { requests } = this.#options
    const { ticket, home, recoveryDelayMs, remaining } = run
    const options = remaining()
    const action = StepAction.prepare
    const votes = await Promise.all(
      parts.map(({ shard, footprint }) =>
        requests.step(shard, { action, id, ticket, home, generation, recoveryDelayMs, footprint }, options),
      ),
    )
    const refusals = votes.filter(({ outcome }) => outcome !== StepOutcome.done)
    if (refusals.length > 0) return refusals.find(({ body }) => body !== undefined) ?? refusals[0]!
    const { ranges } = run.footprint
    const conflict = ranges.length === 0 ? null : await validateReads(requests, { reads: [], ranges }, id, remaining)
    return (
      conflict && {
        outcome: StepOutcome.conflict,
        revision: 0,
        body: conflict.name ? fromLatin1(conflict.name) : undefined,
      }
    )
  }
}

/** Returns the ranges of an attempt, each from its earliest page on, if it has any and one group has served them all. */
function scannedIn(group: number, { ranges }: AttemptFootprint): CommitStep['scanned'] {
  if (ranges.length === 0 || ranges.some(({ pages }) => pages.some((page) => page.group !== group))) return undefined
  const firstIndex = (first: number, { index }: { index: number }) => Math.min(first, index)
  return {
    group,
    ranges: ranges.map(({ gte, lt, pages }) => ({ gte, lt, index: pages.reduce(firstIndex, pages[0]!.index) })),
  }
}

/** Covers ranges with at most two, if their bounds are too large. Indexes stay apart, because permissions do. */
function widened(ranges: TextRange[], maxBytes: number): TextRange[] {
  if (ranges.reduce((sum, { gte, lt }) => sum + gte.length + (lt?.length ?? 0), 0) <= maxBytes) return ranges
  const covers = new Map<boolean, TextRange>()
  for (const range of ranges) {
    const isIndex = range.gte.startsWith(indexPrefix)
    const { gte, lt } = covers.get(isIndex) ?? range
    const beginsEarlier = range.gte < gte
    const endsLater = range.lt === null || (lt !== null && range.lt > lt)
    covers.set(isIndex, { gte: beginsEarlier ? range.gte : gte, lt: endsLater ? range.lt : lt })
  }
  return [...covers.values()]
}

function predictedRevisions({ parts }: Plan, body: Uint8Array): Committed['predicted'] {
  const revisions = readNumbers(new Reader(body))
  const predicted: [string, number][] = []
  for (const { footprint } of parts)
    for (const { name, fingerprint } of footprint.reads)
      if (fingerprint) predicted.push([name, revisions[predicted.length]!])
  return predicted
}

const emptyFootprint = (): MutableFootprint => ({ reads: [], writes: [], ranges: [] })

function listOf(parts: ReadonlyMap<number, MutableFootprint>): ShardFootprint[] {
  const list: ShardFootprint[] = []
  for (const [shard, footprint] of parts) list.push({ shard, footprint })
  return list
}
