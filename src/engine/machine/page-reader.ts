/**
 * PageReader: reads a group's keys in their order, a page at a time.
 *
 * The keys lie shard by shard, so the first ones of a range may be anywhere. What a page finds out on its way is
 * remembered: where the next one need not look. So a scan in pages, and one that asks for the first key again and
 * again, read little more than what they give.
 *
 * Invariants:
 * 1. A page is the group's state at one moment, that of the call: what is in memory is copied then, and no flush that
 *    began later is written before the page is read.
 * 2. A shard is read only when the page has come to where its next key may be.
 * 3. A page may end early, but not without an entry while there is one.
 *
 * Keys are text of one unit a byte here. A *position* lies between keys: forwards it is the least key that may come
 * next, backwards the least that may not.
 */
import { fromLatin1, toLatin1 } from '../../base/bytes.js'
import { type ScanEntry, ScanForm, type ScanPage, type ScanRequest } from '../kv/codec/kv-protocol.js'
import type { MergedCursor } from '../storage/leveldb/merged-cursor.js'
import type { PendingEntry, StateRecord } from '../storage/state/record-table.js'
import type { StateStore } from '../storage/state/state-store.js'
import type { StateView, ViewCursorOptions } from '../storage/state/state-view.js'
import { endOfKeys, type KnownKey, KnownKeys, knownKey, maxKnownKeys, storedPosition } from './known-keys.js'
import type { ValueRecord } from './records/value-record.js'
import type { ShardState, ShardStates } from './shard-states.js'

/** Records copied from the memory of each shard beside its share of the page: keys are not spread evenly. */
const spareRecords = 16
const leastReadBytes = 4096
const mostReadEntries = 512
/**
 * Shards that are read at once, at most, and the size from which on what they hold is read again when its turn comes:
 * all of a page is to be bounded.
 */
const mostReads = 16
const largeRecordBytes = 16 * 1024
/** Positions of which it is remembered what comes next, in each of two generations; long ones are not. */
const maxPlaces = 32
const maxPositionLength = 256
/** A range of one shard that has no more is short: it is worth knowing what is around it. */
const shortRangeEntries = 32
const nothing = new Uint8Array(0)

type Page = Omit<ScanPage, 'appliedIndex'>

/** What is known of the keys that come after a position. */
interface Place {
  /** By shard: the position of its next key when so many had been created in it. */
  readonly next: ReadonlyMap<ShardState, { readonly at: string; readonly creations: number }>
  /** What an entry of the page that came by took. */
  readonly entryBytes: number
  /** A page began there, and did not only end. */
  readonly isStart: boolean
}

interface Range {
  readonly gte: string
  readonly lt: string
  readonly reverse: boolean
}

/** A shard's part of a page. */
class Part {
  readonly state: ShardState
  readonly creations: number
  readonly #range: Range
  readonly #view: StateView
  readonly #changes: readonly PendingEntry[]
  readonly #isCut: boolean
  #cursor: MergedCursor<StateRecord> | null = null
  /** The position of its next key, as far as is known: none comes before it … */
  at: string
  /** … and that of its first; null while it is not read. */
  first: string | null = null
  /** The next entry, once it was read. */
  next: (KnownKey & { readonly record: StateRecord }) | null = null

  /** `mostRecords`: of what is in memory so many are copied, with what was deleted among them. */
  constructor(view: StateView, state: ShardState, range: Range, known: string | undefined, mostRecords: number) {
    const { gte, lt, reverse } = range
    this.#view = view
    this.state = state
    this.creations = state.created.count
    this.#range = range
    this.at = reverse
      ? known !== undefined && known < lt
        ? known
        : lt
      : known !== undefined && known > gte
        ? known
        : gte
    this.#changes = this.isDone ? [] : view.changes(...this.#left, { reverse, most: mostRecords })
    this.#isCut = this.#changes.filter(([, record]) => record !== null).length === mostRecords
  }

  get isOpen(): boolean {
    return this.#cursor !== null
  }

  /** There is no more of it in the range. */
  get isDone(): boolean {
    const { gte, lt, reverse } = this.#range
    return this.next === null && (reverse ? this.at <= gte : this.at >= lt)
  }

  /** What is left of the range, as keys of the store. */
  get #left(): [gte: string, lt: string] {
    const { gte, lt, reverse } = this.#range
    const [from, to] = reverse ? [gte, this.at] : [this.at, lt]
    return [storedPosition(this.state.shard, from), storedPosition(this.state.shard, to)]
  }

  /** Finds the next entry. Resolves to false when there may be one that only another page can see. */
  async read(options: ViewCursorOptions): Promise<boolean> {
    if (this.#cursor === null) {
      const [from, to] = this.#left
      const changes = this.#changes.filter(([key]) => key >= from && key < to)
      this.#cursor = this.#view.read(from, to, changes, { ...options, isCut: this.#isCut })
    }
    const found = await this.#cursor.next()
    if (found === undefined && this.#cursor.isCut) return false
    const { gte, lt, reverse } = this.#range
    if (found === undefined) this.at = reverse ? gte : lt
    else {
      this.next = { ...knownKey(found.key), record: found.record }
      const { name } = this.next
      this.at = reverse ? after(name) : name
    }
    this.first ??= this.at
    return true
  }

  /** The next entry is in the page. */
  take(): void {
    const { name } = this.next!
    this.next = null
    this.at = this.#range.reverse ? name : after(name)
  }

  /** Lets go of what was read, but for where it is. */
  async close(): Promise<void> {
    const cursor = this.#cursor
    this.#cursor = null
    this.next = null
    await cursor?.close()
  }
}

const after = (key: string): string => `${key}\0`

/** What a page has so far. */
class PageContent {
  readonly #request: ScanRequest
  readonly #entries: ScanEntry[] = []
  #count = 0
  #bytes = 0
  last: string | null = null

  constructor(request: ScanRequest) {
    this.#request = request
  }

  get isFull(): boolean {
    const { maxEntries, maxBytes } = this.#request
    return this.#count > 0 && (this.#count >= maxEntries || this.#bytes >= maxBytes)
  }

  get entryBytes(): number {
    return this.#count === 0 ? 1 : this.#bytes / this.#count
  }

  add(key: string, record: StateRecord): void {
    const { form } = this.#request
    this.last = key
    this.#count++
    this.#bytes += key.length
    if (form === ScanForm.count) return
    const { version, revision, value } = record as ValueRecord
    const sent = form === ScanForm.keys ? nothing : value
    this.#entries.push({ key: fromLatin1(key), version, revision, value: sent })
    this.#bytes += sent.length
  }

  page(more: boolean): Page {
    const last = this.last === null ? null : fromLatin1(this.last)
    return { entries: this.#entries, count: this.#count, last, more }
  }
}

export class PageReader {
  readonly #store: StateStore
  readonly #shards: ShardStates
  /** Nothing is deleted from them: see id-map.ts. */
  #places = new Map<string, Place>()
  #olderPlaces = this.#places
  /** Of shards that were read alone … */
  readonly #knownAlone = new WeakMap<ShardState, KnownKeys>()
  /** … and of those that were read together last. */
  #knownTogether: KnownKeys

  constructor(store: StateStore, shards: ShardStates) {
    this.#store = store
    this.#shards = shards
    this.#knownTogether = new KnownKeys(store, [])
  }

  /** A page of at most so many entries, which ends with the one that brings it over `maxBytes`. */
  async read(shards: readonly number[], request: ScanRequest): Promise<Page> {
    const { reverse } = request
    const range = { gte: toLatin1(request.gte), lt: request.lt === null ? endOfKeys : toLatin1(request.lt), reverse }
    const known = this.#knownOf(shards.map((shard) => this.#shards.get(shard)))
    return this.#lookUp(known, range, request) ?? this.#readPage(known, range, request)
  }

  #knownOf(states: readonly ShardState[]): KnownKeys {
    const [state] = states
    const known = states.length === 1 ? this.#knownAlone.get(state!) : this.#knownTogether
    if (known?.states.length === states.length && known.states.every((each, at) => each === states[at])) return known
    const unknown = new KnownKeys(this.#store, states)
    if (states.length === 1) this.#knownAlone.set(state!, unknown)
    else this.#knownTogether = unknown
    return unknown
  }

  /** The page, when it is known what keys it may have. */
  #lookUp(known: KnownKeys, range: Range, request: ScanRequest): Page | null {
    const found = known.in(range, range.reverse)
    if (found === null) return null
    const content = new PageContent(request)
    for (const { name, key } of found.keys) {
      const record = this.#store.get(key)
      if (record === undefined) continue
      if (content.isFull) return content.page(true)
      content.add(name, record)
    }
    return found.isWhole || content.isFull ? content.page(!found.isWhole) : null
  }

  async #readPage(known: KnownKeys, range: Range, request: ScanRequest): Promise<Page> {
    const { reverse, form, maxEntries, maxBytes } = request
    const { states } = known
    const start = reverse ? range.lt : range.gte
    const name = placeName(start, reverse)
    const place = this.#places.get(name) ?? this.#olderPlaces.get(name)
    // A page has an entry, whatever a request says of its size.
    const expectedEntries = Math.max(
      place === undefined ? maxEntries : Math.min(maxEntries, Math.ceil(maxBytes / place.entryBytes)),
      1,
    )
    // Each entry may be in another shard; and where nothing is known, the first one may be in any.
    const needed = place === undefined ? states.length : Math.min(expectedEntries, states.length)
    let readAtOnce = Math.min(needed, mostReads)
    const share = Math.ceil(expectedEntries / needed)
    const reading: ViewCursorOptions = {
      reverse,
      keysOnly: form === ScanForm.count,
      pageBytes: Math.max(Math.ceil(maxBytes / needed), leastReadBytes),
      firstEntries: Math.min(share + 1, mostReadEntries),
    }
    const view = this.#store.view()
    try {
      const parts = states.map(
        (state) => new Part(view, state, range, place && nextIn(place, state, start, reverse), share + spareRecords),
      )
      /** Those that may have more, the next one last. */
      const line: Part[] = []
      for (const part of parts) standInLine(line, part, reverse)
      const content = new PageContent(request)
      const keys: KnownKey[] = []
      while (line.length > 0 && !content.isFull) {
        const part = line.pop()!
        if (part.next === null) {
          const unread = part.isOpen ? [part] : [part, ...takeUnopened(line, readAtOnce - 1)]
          if (!part.isOpen) readAtOnce = Math.min(2 * readAtOnce, mostReads)
          const areKnown = await Promise.all(unread.map((each) => each.read(reading)))
          for (const each of unread) standInLine(line, each, reverse)
          if (areKnown.includes(false)) break
          const large = unread.filter(
            (each) => each !== line.at(-1) && (each.next?.record.sizeBytes ?? 0) > largeRecordBytes,
          )
          if (large.length > 0) readAtOnce = 1
          for (const each of large) await each.close()
          continue
        }
        content.add(part.next.name, part.next.record)
        if (keys.length <= maxKnownKeys) keys.push(part.next)
        part.take()
        standInLine(line, part, reverse)
      }
      const { last, entryBytes } = content
      this.#remember(start, reverse, parts, { entryBytes, isStart: true }, ({ first, at }) => first ?? at)
      if (last !== null)
        this.#remember(reverse ? last : after(last), reverse, parts, { entryBytes, isStart: false }, ({ at }) => at)
      const more = line.length > 0
      // Somebody asks for the same again.
      if (place?.isStart === true && keys.length <= maxKnownKeys && (last !== null || !more)) {
        const gte = reverse && more ? last! : range.gte
        const lt = !reverse && more ? after(last!) : range.lt
        known.keep(
          { gte, lt },
          reverse ? keys.reverse() : keys,
          parts.map(({ creations }) => creations),
        )
      } else if (states.length === 1 && !more && keys.length <= shortRangeEntries) known.explore(start)
      return content.page(more)
    } finally {
      // With all that is read in it: a flush may be waiting.
      await view.close()
    }
  }

  #remember(
    position: string,
    reverse: boolean,
    parts: readonly Part[],
    about: Pick<Place, 'entryBytes' | 'isStart'>,
    atOf: (part: Part) => string,
  ): void {
    if (position.length > maxPositionLength) return
    const next = new Map<ShardState, { at: string; creations: number }>()
    for (const part of parts) {
      const at = atOf(part)
      if (at.length <= maxPositionLength) next.set(part.state, { at, creations: part.creations })
    }
    this.#places.set(placeName(position, reverse), { next, ...about })
    if (this.#places.size < maxPlaces) return
    this.#olderPlaces = this.#places
    this.#places = new Map()
  }
}

/** The position of a shard's next key, with those that were created meanwhile; undefined when it is not known. */
function nextIn({ next }: Place, state: ShardState, start: string, reverse: boolean): string | undefined {
  const known = next.get(state)
  const created = known && state.created.since(known.creations)
  if (!created) return undefined
  let { at } = known
  for (const key of created) {
    if (reverse ? key >= at && key < start : key < at && key >= start) at = reverse ? after(key) : key
  }
  return at
}

const placeName = (position: string, reverse: boolean): string => `${reverse ? '<' : '>'}${position}`

/** Puts a part where its next key may come, unless it has none. */
function standInLine(line: Part[], part: Part, reverse: boolean): void {
  if (part.isDone) return
  let low = 0
  let high = line.length
  while (low < high) {
    const middle = (low + high) >>> 1
    if (line[middle]!.at < part.at === reverse) low = middle + 1
    else high = middle
  }
  line.splice(low, 0, part)
}

/** Takes those out of the line that were not read yet, the next ones first. */
function takeUnopened(line: Part[], most: number): Part[] {
  const taken: Part[] = []
  for (let at = line.length - 1; at >= 0 && taken.length < most; at--)
    if (!line[at]!.isOpen) taken.push(...line.splice(at, 1))
  return taken
}
