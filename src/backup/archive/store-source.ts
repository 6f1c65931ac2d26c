/**
 * StoreSource reads what an archive needs from all groups of a store: points, changes and entries.
 *
 * Invariant: every position belongs to a shard, and not to a group, so reading continues across moves and elections.
 */
import {
  ArchiveForm,
  type ArchivePage,
  type ArchiveRequest,
  encodeArchiveRequest,
  readArchivePage,
} from '../../protocol/messages/archive-protocol.js'
import { Consistency } from '../../protocol/messages/kv-protocol.js'
import { PinAction, PinPurpose } from '../../protocol/messages/pin-protocol.js'
import { ArchiveOperation, ShardsMovedError } from '../../shard/client/operations.js'
import type { PinContext } from '../../shard/client/pins/pin-attempt.js'
import { PinTaker } from '../../shard/client/pins/pin-taker.js'
import type { CopyCursor } from './progress.js'
import type { Point } from './timeline.js'

/** Two requests in a row must end before the leaders forget a hold, which takes 30 seconds. */
const timeoutMs = 10_000
/** A segment is complete at this size. */
const segmentBytes = 4 * 1024 * 1024
/** A segment takes some thirty turns of the event loop, and in each of them busy writers can add a megabyte. */
const lateSegmentBytes = 8 * segmentBytes
const maxParallelPages = 4

type Response = ArchivePage & { readonly shards: readonly number[] }

export const sizeOf = (pages: readonly Uint8Array[]): number => pages.reduce((sum, { length }) => sum + length, 0)

export class StoreSource {
  /** The id of the backup that has filled the store, as far as the holds have shown. */
  restoredFrom: string | undefined
  readonly #context: PinContext
  readonly #taker: PinTaker
  readonly #wait: { readonly signal: AbortSignal; readonly timeoutMs: number }
  readonly #shards: readonly number[]

  constructor(context: PinContext, signal: AbortSignal) {
    this.#context = context
    this.#taker = new PinTaker(context)
    this.#wait = { signal, timeoutMs }
    this.#shards = Array.from({ length: context.router.shards }, (_, shard) => shard)
  }

  /** Makes the groups keep their history after `positions`, or from now on. Resolves to the current revisions. */
  async hold(reader: number, positions: readonly number[] | null): Promise<number[]> {
    const responses = await this.#ask(this.#shards, Number.POSITIVE_INFINITY, (shards) => ({
      form: ArchiveForm.hold,
      shards,
      reader,
      after: positions === null ? [] : select(positions, shards),
    }))
    this.restoredFrom ??= responses.find(({ next }) => next !== '')?.next
    return withRevisions([], responses)
  }

  /** Establishes a point in time as a snapshot does. Nothing is read at its pins, so they end at once. */
  async takePoint(): Promise<Point> {
    const request = { ranges: [{ gte: '', lt: null }], purpose: PinPurpose.point }
    const pins = await this.#taker.take(this.#shards, request, () => this.#wait)
    this.#taker.notify(PinAction.release, pins, pins.reports.keys()).catch(() => {})
    const revisions: number[] = []
    const timesMs: number[] = []
    for (const report of pins.reports.values()) {
      for (const [at, [shard, revision]] of report.revisions.entries()) {
        revisions[shard] = revision
        timesMs[shard] = report.timesMs[at]!
      }
    }
    return { revisions, timesMs, resolved: [...pins.reports.values()].flatMap(({ resolved }) => resolved) }
  }

  /** Reads one segment's worth of the changes that lead to a point. Resolves to null if the history lacks some. */
  async readChanges(from: readonly number[], point: Omit<Point, 'timesMs'>, isLate: boolean) {
    const until = [...point.revisions]
    for (const [shard, revision] of point.resolved) until[shard] = Math.max(until[shard]!, revision)
    if (from.some((position, shard) => position > until[shard]!)) return null
    const pages: Uint8Array[] = []
    for (let positions = from; ;) {
      const behind = this.#shards.filter((shard) => positions[shard]! < until[shard]!)
      const isComplete = behind.length === 0
      if (isComplete || sizeOf(pages) >= (isLate ? lateSegmentBytes : segmentBytes))
        return { pages, positions, isComplete }
      const responses = await this.#ask(behind, maxParallelPages, (shards) => ({
        form: ArchiveForm.changes,
        shards,
        after: select(positions, shards),
        isLate,
        until: select(until, shards),
      }))
      if (responses.some(({ revisions }) => revisions.length === 0)) return null
      pages.push(...responses.map(({ records }) => records))
      positions = withRevisions(positions, responses)
    }
  }

  /** Reads one segment's worth of a base copy, or less if `mayContinue` resolves to false after a page. */
  async readEntries(start: readonly CopyCursor[], mayContinue: () => Promise<boolean>) {
    const pages: Uint8Array[] = []
    const cursors = [...start]
    do {
      const { shards: all, from } = cursors.shift()!
      const [response] = await this.#ask(all, 1, (shards) => ({ form: ArchiveForm.entries, shards, from }))
      const { shards, next, records } = response!
      const elsewhere = all.filter((shard) => !shards.includes(shard))
      if (elsewhere.length > 0) cursors.unshift({ shards: elsewhere, from })
      if (next !== '') cursors.unshift({ shards, from: next })
      pages.push(records)
    } while (cursors.length > 0 && sizeOf(pages) < segmentBytes && (await mayContinue()))
    return { pages, cursors }
  }

  /** Sends a request to the first `maxGroups` owners of the shards. */
  async #ask(
    all: readonly number[],
    maxGroups: number,
    requestFor: (shards: readonly number[]) => ArchiveRequest,
  ): Promise<Response[]> {
    const { router, sender } = this.#context
    const send = async ([group, shards]: [number, readonly number[]]) => {
      const query = { group, consistency: Consistency.linearizable, onPosition: undefined }
      const operation = new ArchiveOperation(query, { shards, payload: encodeArchiveRequest(requestFor(shards)) })
      return { ...readArchivePage((await sender.send(operation, this.#wait)).body), shards }
    }
    for (;;) {
      try {
        return await Promise.all([...router.groupShards(all)].slice(0, maxGroups).map(send))
      } catch (error) {
        if (!(error instanceof ShardsMovedError)) throw error
      }
    }
  }
}

const select = (revisions: readonly number[], shards: readonly number[]) => shards.map((shard) => revisions[shard]!)

function withRevisions(positions: readonly number[], responses: readonly Response[]): number[] {
  const result = [...positions]
  for (const { shards, revisions } of responses)
    for (const [at, shard] of shards.entries()) result[shard] = revisions[at]!
  return result
}
