/**
 * PinnedReader reads keys and pages at a pin, by laying old versions over the current state.
 *
 * Invariants:
 * 1. The old versions are consulted after the state was read, so they include every key that had changed by then.
 * 2. A page is never empty while more follows.
 */

import { fromLatin1, toLatin1 } from '../../base/bytes.js'
import { Reader } from '../../base/codec.js'
import type { Runtime } from '../../base/runtime.js'
import { yieldTick } from '../../base/waiting.js'
import { contains, type TextRange, textRangeOf } from '../../protocol/keys/footprint.js'
import {
  type EncodedPage,
  readScanEntries,
  type ScanEntry,
  ScanForm,
  type ScanPage,
  type ScanRequest,
} from '../../protocol/messages/kv-protocol.js'
import type { KeyExpiry } from '../../protocol/messages/pin-protocol.js'
import type { KvMachine } from './kv-machine.js'
import type { UnfinishedRead } from './page-reader.js'
import type { OldVersion, OldVersions, Pin } from './pins/pin.js'
import type { ValueRecord } from './records/value-record.js'
import { downtimeFor } from './shard-states.js'

/** It sorts after every Latin-1 string. */
const afterAllKeys = '\u0100'
/** The size of the reads that pass over keys that did not exist at the pin. */
const skipEntries = 1000
const noValue = new Uint8Array(0)

/** The bound between the part of a range that a read has covered and the rest. It is null if there is no rest. */
type Edge = string | null
type Page = Omit<ScanPage, 'appliedIndex'>

export class PinnedReader {
  readonly #machine: KvMachine
  readonly #pin: Pin
  #lists: readonly OldVersions[] = []

  constructor(machine: KvMachine, pin: Pin) {
    this.#machine = machine
    this.#pin = pin
  }

  /** Returns whether `get` and `expiryOf` may be called now. Otherwise call it again in a later tick. */
  prepare(): boolean {
    const lists = this.#machine.pins.versionsOf(this.#pin)
    this.#lists = lists ?? []
    return lists !== null
  }

  get(key: Uint8Array): ValueRecord | undefined {
    const name = toLatin1(key)
    for (const { byName } of this.#lists) if (byName.has(name)) return byName.get(name)!.record ?? undefined
    return this.#machine.read(key)
  }

  expiryOf(shard: number, key: Uint8Array): KeyExpiry | undefined {
    const record = this.get(key)
    if (record === undefined) return undefined
    const { expiry = Number.POSITIVE_INFINITY } = record
    const isLeased = typeof expiry === 'string'
    const point = this.#pin.point.shards.get(shard)!
    const untilMs = isLeased ? this.#leaseUntilMs(shard, expiry) : expiry - downtimeFor(point, toLatin1(key))
    return { ttlMs: Math.max(untilMs - point.timeMs, 0), isLeased }
  }

  #leaseUntilMs(shard: number, id: string): number {
    const name = `${shard} ${id}`
    for (const { leases } of this.#lists) if (leases.has(name)) return leases.get(name)!
    return this.#machine.expiries.leaseUntilMs(shard, id)
  }

  /** Resolves to null if the pin has ended in the meantime. */
  async page(
    runtime: Runtime,
    shards: readonly number[],
    shardCount: number,
    request: ScanRequest,
  ): Promise<Page | null> {
    const { pins, pages } = this.#machine
    const { reverse } = request
    const form = request.form === ScanForm.count ? ScanForm.keys : request.form
    for (let rest: ScanRequest = { ...request, form }; ;) {
      const current = await pages.read(shards, shardCount, rest)
      while (pins.open.includes(this.#pin) && !this.prepare()) await yieldTick(runtime)
      if (!pins.open.includes(this.#pin)) return null
      const { entries, edge } = this.#overlay(current, shards, rest)
      const page = pageOf(entries, request, edge !== null)
      if (page.count > 0 || edge === null) return page
      // No key before the edge existed at the pin, so continue behind it with a larger read.
      const maxEntries = Math.min(8 * Math.max(rest.maxEntries, 1), skipEntries)
      rest = { ...rest, [reverse ? 'lt' : 'gte']: fromLatin1(edge), maxEntries }
    }
  }

  /** Lays the old versions over a read of the current state, as far as both are complete. */
  #overlay(
    current: EncodedPage | UnfinishedRead,
    shards: readonly number[],
    request: ScanRequest,
  ): { entries: Iterable<ScanEntry>; edge: Edge } {
    const { reverse } = request
    const found = 'rest' in current ? [] : readScanEntries(new Reader(current.takeEntries()), current.count)
    const readEdge = edgeOf(current, reverse)
    const limit = Math.max(request.maxEntries, 1)
    const versions = this.#versionsIn(rangeUpTo(request, readEdge), reverse, limit)
    if (versions.length === 0) return { entries: found, edge: readEdge }
    const edge = versions.length === limit ? edgeAfter(versions.at(-1)!.name, reverse) : readEdge
    const own = versions.filter(({ shard }) => shards.includes(shard))
    return { entries: merged(found, own, rangeUpTo(request, edge), request), edge }
  }

  /** Returns the first old versions of a range, in the direction of the scan. */
  #versionsIn({ gte, lt }: TextRange, reverse: boolean, limit: number): readonly OldVersion[] {
    const found = this.#lists.map(({ sorted }) => sorted.range(gte, lt ?? afterAllKeys, { reverse, limit }))
    if (found.length === 1) return found[0]!
    const first = new Map<string, OldVersion>()
    for (const version of found.flat()) if (!first.has(version.name)) first.set(version.name, version)
    return [...first.values()].sort((one, other) => (one.name < other.name !== reverse ? -1 : 1)).slice(0, limit)
  }
}

function edgeOf(read: EncodedPage | UnfinishedRead, reverse: boolean): Edge {
  if ('rest' in read) return toLatin1(reverse ? read.rest.lt! : read.rest.gte)
  return read.more ? edgeAfter(toLatin1(read.last!), reverse) : null
}

function edgeAfter(name: string, reverse: boolean): Edge {
  return reverse ? name : `${name}\0`
}

function rangeUpTo(request: ScanRequest, edge: Edge): TextRange {
  const { gte, lt } = textRangeOf(request)
  return request.reverse ? { gte: edge ?? gte, lt } : { gte, lt: edge ?? lt }
}

/** Yields the entries of a range, with the old versions in place of the current ones. */
function* merged(
  current: readonly ScanEntry[],
  versions: readonly OldVersion[],
  range: TextRange,
  { reverse, form }: ScanRequest,
): Generator<ScanEntry> {
  const names = current.map(({ key }) => toLatin1(key)).filter((name) => contains(range, name))
  let next = 0
  for (const { name, record } of versions) {
    while (next < names.length && (reverse ? names[next]! > name : names[next]! < name)) yield current[next++]!
    const key = names[next] === name ? current[next++]!.key : fromLatin1(name)
    if (record === null) continue
    const { version, revision } = record
    yield { key, version, revision, value: form === ScanForm.keys ? noValue : record.value }
  }
  yield* current.slice(next, names.length)
}

function pageOf(found: Iterable<ScanEntry>, { maxEntries, maxBytes, form }: ScanRequest, hasRest: boolean): Page {
  const entries: ScanEntry[] = []
  let bytes = 0
  let isFull = false
  for (const entry of found) {
    isFull = entries.length > 0 && (entries.length >= maxEntries || bytes >= maxBytes)
    if (isFull) break
    entries.push(entry)
    bytes += entry.key.length + entry.value.length
  }
  const last = entries.at(-1)?.key ?? null
  return { entries: form === ScanForm.count ? [] : entries, count: entries.length, last, more: hasRest || isFull }
}
