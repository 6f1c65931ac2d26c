/**
 * A Timeline is the part of a destination that one cluster writes: a chain of segments, and a head that names the
 * newest point. This file owns their names and contents (docs/internals/archives.md).
 *
 * Invariants:
 * 1. A segment's name contains its writer, so two writers never replace each other's segments.
 * 2. The names alone show which restore points exist, and which segments each of them needs.
 */
import { Reader, Writer } from '../../base/codec.js'
import { formatDateMs, parseDateMs } from '../../base/runtime.js'
import type { ObjectStore } from '../../objects/object-store.js'
import { badArchive, type Envelope } from './envelope.js'
import { timelinePattern } from './settings.js'

/** What the name of a segment says. */
export interface SegmentInfo {
  /** The position in the chain, from 1. A writer that was replaced may leave a second segment with the same number. */
  readonly sequence: number
  readonly atMs: number
  readonly writer: string
  /**
   * All but `data` end with a restore point. That of `empty` shows a store that was never written to, and that of
   * `closing` one that was being closed.
   */
  readonly kind: 'data' | 'point' | 'empty' | 'closing'
  /** The first segment that the point needs. It is 0 for `data`. */
  readonly base: number
}

/** The state of all shards at a restore point. */
export interface Point {
  readonly revisions: readonly number[]
  /** Each shard's own time, from which the remaining TTLs follow. */
  readonly timesMs: readonly number[]
  /** The later revisions that belong to the point, because they resolved one of its transactions. */
  readonly resolved: readonly (readonly [shard: number, revision: number])[]
}

export interface SegmentContent {
  /** The name of the preceding segment, or null at the start and after a gap. */
  readonly previous: string | null
  readonly point: Point | null
  /** The time up to which the point before this one stands for the store. Any later time before this one is a gap. */
  readonly coveredUntilMs?: number | undefined
  /** Lists of records (protocol/messages/archive-protocol.ts). */
  readonly pages: readonly Uint8Array[]
}

/** It shows whether segments are missing at either end of the chain. */
export interface Head {
  readonly last: SegmentInfo
  /** The retention no longer needs the segments before this one. */
  readonly keptFrom: number
  /** When the timeline began, which its segments no longer show once some are deleted. */
  readonly startedAtMs: number
  /** The id of the point from which the timeline began, or of the backup. Absent if it began from nothing. */
  readonly parent?: string | undefined
  /** The retention of its archiver, which a successor respects. It is a string, because JSON has no Infinity. */
  readonly retentionMs?: string
}

export const headName = 'head'
const segmentsPerDirectory = 1000
const prefetchedSegments = 8
const namePattern =
  /^(\d{9})\/(\d{3})-(\d{4}-\d\d-\d\dT\d\d)(\d\d)(\d\d\.\d{3}Z)-([0-9a-f]{12})-(0|[1-9]\d*)\.(data|point|empty|closing)$/

export function nameOf({ sequence, atMs, writer, kind, base }: SegmentInfo): string {
  return `${numberOf(sequence)}-${formatDateMs(atMs).replaceAll(':', '')}-${writer}-${base}.${kind}`
}

const numberOf = (sequence: number) => `${sequence}`.padStart(12, '0').replace(/\d{3}$/, '/$&')

/** Returns undefined for the name of anything but a segment. */
export function parseName(name: string): SegmentInfo | undefined {
  const [, high, low, hour, minute, second, writer, base, kind] = namePattern.exec(name) ?? []
  const atMs = parseDateMs(`${hour}:${minute}:${second}`)
  if (writer === undefined || Number.isNaN(atMs)) return undefined
  return { sequence: Number(high! + low), atMs, writer, kind: kind as SegmentInfo['kind'], base: Number(base) }
}

export const isPoint = ({ kind }: SegmentInfo): boolean => kind !== 'data'

export class Timeline {
  readonly name: string
  readonly #store: ObjectStore
  readonly #envelope: Envelope
  readonly #signal: AbortSignal

  constructor(store: ObjectStore, envelope: Envelope, name: string, signal: AbortSignal) {
    this.name = name
    this.#store = store
    this.#envelope = envelope
    this.#signal = signal
  }

  static async list(store: ObjectStore, envelope: Envelope, signal: AbortSignal): Promise<Timeline[]> {
    const names = (await store.list('', signal)).map((name) => name.replace(/\/$/, ''))
    return names.filter((name) => timelinePattern.test(name)).map((name) => new Timeline(store, envelope, name, signal))
  }

  get clusterId(): string {
    return this.name.split('-')[0]!
  }

  /** Yields the names of all objects in order. It may leave out those before the segment `from`. */
  async *names(from = 0): AsyncGenerator<string, void> {
    for (const entry of await this.#store.list(`${this.name}/`, this.#signal)) {
      if (!/^\d{9}\/$/.test(entry)) yield entry
      else if ((Number.parseInt(entry, 10) + 1) * segmentsPerDirectory > from)
        for (const name of await this.#store.list(`${this.name}/${entry}`, this.#signal)) yield entry + name
    }
  }

  async segments(from = 0): Promise<SegmentInfo[]> {
    const segments: SegmentInfo[] = []
    for await (const name of this.names(from)) {
      const segment = parseName(name)
      if (segment !== undefined && segment.sequence >= from) segments.push(segment)
    }
    return segments
  }

  /** Selects the segments from the number `from` to `last`. Where a number has several, the next one's link decides. */
  async chain(segments: readonly SegmentInfo[], from: number, last: SegmentInfo): Promise<SegmentInfo[]> {
    const bySequence = new Map<number, SegmentInfo[]>()
    for (const segment of segments) bySequence.getOrInsertComputed(segment.sequence, () => []).push(segment)
    const chain = [last]
    for (let sequence = last.sequence - 1; sequence >= from; sequence--) {
      let found = bySequence.get(sequence) ?? []
      if (found.length > 1) {
        const { previous } = await this.read(chain.at(-1)!)
        found = found.filter((segment) => nameOf(segment) === previous)
      }
      if (found.length === 0) throw badArchive(this.describeMissing(sequence))
      chain.push(found[0]!)
    }
    return chain.reverse()
  }

  async write(segment: SegmentInfo, { pages, ...fields }: SegmentContent): Promise<void> {
    const writer = new Writer().text(JSON.stringify(fields))
    writer.reserve(pages.reduce((sum, { length }) => sum + length + 8, 0))
    for (const page of pages) writer.bytes(page)
    await this.#put(nameOf(segment), writer.view())
  }

  /** Rejects as `Envelope.open` does, also if the segment is missing. `bytes` is its stored size. */
  async read(segment: SegmentInfo, download = this.#get(nameOf(segment))): Promise<SegmentContent & { bytes: number }> {
    const object = await download
    const reader = new Reader(await this.#open(nameOf(segment), object))
    const fields = JSON.parse(reader.text()) as Omit<SegmentContent, 'pages'>
    const pages: Uint8Array[] = []
    while (reader.remaining > 0) pages.push(reader.bytes())
    return { ...fields, pages, bytes: object!.length }
  }

  /** Yields each segment with a function that reads it, and downloads the next ones meanwhile. */
  *prefetch(segments: readonly SegmentInfo[]): Generator<[SegmentInfo, () => ReturnType<Timeline['read']>], void> {
    const downloads: Promise<Uint8Array | undefined>[] = []
    for (const [at, segment] of segments.entries()) {
      for (const next of segments.slice(at + downloads.length, at + prefetchedSegments)) {
        downloads.push(this.#get(nameOf(next)))
        // The caller may stop before it reads this one.
        downloads.at(-1)!.catch(() => {})
      }
      const download = downloads.shift()!
      yield [segment, () => this.read(segment, download)]
    }
  }

  writeHead(head: Head): Promise<void> {
    return this.#put(headName, Buffer.from(JSON.stringify(head)))
  }

  async readHead(): Promise<Head> {
    return JSON.parse(Buffer.from(await this.#open(headName, await this.#get(headName))).toString())
  }

  delete(name: string): Promise<void> {
    return this.#store.delete(`${this.name}/${name}`, this.#signal)
  }

  describeMissing(first: number, last = first): string {
    const [from, to] = [first, last].map((sequence) => `${this.name}/${numberOf(sequence)}-*`)
    return first === last ? `${from} is missing` : `${from} to ${to} are missing`
  }

  async #put(name: string, content: Uint8Array): Promise<void> {
    const path = `${this.name}/${name}`
    await this.#store.put(path, await this.#envelope.seal(path, content), this.#signal)
  }

  #get(name: string): Promise<Uint8Array | undefined> {
    return this.#store.get(`${this.name}/${name}`, this.#signal)
  }

  async #open(name: string, object: Uint8Array | undefined): Promise<Uint8Array> {
    if (object === undefined) throw badArchive(`${this.name}/${name} is missing`)
    return this.#envelope.open(`${this.name}/${name}`, object)
  }
}
