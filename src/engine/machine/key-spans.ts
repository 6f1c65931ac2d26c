/**
 * KeySpans remembers exactly which keys exist in a few short spans of a group's key space.
 *
 * It exists because of deletions. An iterator steps over every deleted key that LevelDB has not compacted yet, and a
 * queue or a lock leaves thousands of them right where its next scan starts. A scan skips a known span, and needs no
 * iterator at all if the span covers its page.
 *
 * Invariants:
 * 1. A span lists every key that exists in it, of any shard, and no other key.
 * 2. Spans are sorted, and neither overlap nor touch.
 * 3. Their number and size are limited. Spans that were never used again are evicted first, so a stream of unrelated
 *    scans does not displace the span of a queue.
 */
import { lowerBound } from '../../base/sorted-keys.js'
import type { KeyRange } from '../storage/state/state-scan.js'

/** The maximum number of keys in one span. */
export const maxSpanKeys = 256
/** A span ends before a key that is longer than this. */
export const maxSpanKeyLength = 256
const maxSpans = 1024
const maxTotalKeys = 16_384

interface Span {
  gte: string
  lt: string
  /** In ascending order. */
  keys: string[]
  /** The value of the use counter at the span's last use, or 0 if it has not been used. */
  lastUse: number
}

/** The leading part of a range, in the direction of a scan, that a span covers. */
export interface KnownPart {
  /** The keys in that part, in the order of the scan. */
  readonly keys: readonly string[]
  /** The remainder of the range, or null if there is none. */
  readonly rest: KeyRange | null
}

const identity = (key: string): string => key
const endOf = ({ lt }: Span): string => lt

export class KeySpans {
  #spans: Span[] = []
  #totalKeys = 0
  #uses = 0

  /** Returns what is known about the start of a range (its end with `reverse`), or null if nothing is. */
  find({ gte, lt }: KeyRange, reverse: boolean): KnownPart | null {
    const span = this.#spans[lowerBound(this.#spans, reverse ? lt : gte, endOf)]
    if (span === undefined || (reverse ? span.gte >= lt : span.gte > gte || span.lt === gte)) return null
    span.lastUse = ++this.#uses
    const keys = keysIn(span.keys, { gte, lt })
    if (reverse) return { keys: keys.reverse(), rest: gte < span.gte ? { gte, lt: span.gte } : null }
    return { keys, rest: lt > span.lt ? { gte: span.lt, lt } : null }
  }

  /** Records that a key was created or deleted. */
  update(key: string, exists: boolean): void {
    const at = lowerBound(this.#spans, key, endOf)
    const span = this.#spans[at]
    if (span === undefined || key < span.gte || key === span.lt) return
    const { keys } = span
    const position = lowerBound(keys, key, identity)
    if ((keys[position] === key) === exists) return
    this.#totalKeys -= keys.length
    if (!exists) keys.splice(position, 1)
    else if (key.length <= maxSpanKeyLength) {
      keys.splice(position, 0, key)
      if (keys.length > maxSpanKeys) span.lt = keys.pop()!
    } else {
      keys.length = position
      span.lt = key.slice(0, maxSpanKeyLength)
      if (keys.at(-1) === span.lt) keys.pop()
    }
    this.#totalKeys += keys.length
    if (span.gte >= span.lt) this.#spans.splice(at, 1)
    if (this.#totalKeys > maxTotalKeys) this.#evict()
  }

  /**
   * Remembers that `range` holds exactly these keys, which are in ascending order, and joins it with the spans that it
   * touches. If the result is too large, only its part in `wanted` is kept.
   */
  add(range: KeyRange, keys: string[], wanted: KeyRange): void {
    if (range.gte >= range.lt || Math.max(range.gte.length, range.lt.length) > maxSpanKeyLength + 1) return
    const spans = this.#spans
    const first = lowerBound(spans, range.gte, endOf)
    const span: Span = { gte: range.gte, lt: range.lt, keys, lastUse: 0 }
    let end = first
    let replacedKeys = 0
    for (; end < spans.length && spans[end]!.gte <= range.lt; end++) {
      const other = spans[end]!
      replacedKeys += other.keys.length
      span.lastUse = Math.max(span.lastUse, other.lastUse)
      if (other.gte < range.gte) {
        span.gte = other.gte
        span.keys = [...keysIn(other.keys, { gte: other.gte, lt: range.gte }), ...span.keys]
      }
      if (other.lt > range.lt) {
        span.lt = other.lt
        span.keys = [...span.keys, ...keysIn(other.keys, { gte: range.lt, lt: other.lt })]
      }
    }
    if (span.keys.length > maxSpanKeys) {
      if (wanted.gte > span.gte) span.gte = wanted.gte
      if (wanted.lt < span.lt) span.lt = wanted.lt
      span.keys = keysIn(span.keys, span)
      if (span.keys.length > maxSpanKeys) return
    }
    spans.splice(first, end - first, span)
    this.#totalKeys += span.keys.length - replacedKeys
    if (spans.length > maxSpans || this.#totalKeys > maxTotalKeys) this.#evict()
  }

  /** Keeps the most recently used spans, up to half of each limit. */
  #evict(): void {
    const used = this.#spans.filter(({ lastUse }) => lastUse > 0).sort((one, other) => other.lastUse - one.lastUse)
    const kept = new Set<Span>()
    this.#totalKeys = 0
    for (const span of used) {
      if (kept.size >= maxSpans / 2 || this.#totalKeys >= maxTotalKeys / 2) break
      kept.add(span)
      this.#totalKeys += span.keys.length
    }
    this.#spans = this.#spans.filter((span) => kept.has(span))
  }

  clear(): void {
    this.#spans = []
    this.#totalKeys = 0
  }
}

function keysIn(keys: readonly string[], { gte, lt }: KeyRange): string[] {
  const first = lowerBound(keys, gte, identity)
  return keys.slice(first, lowerBound(keys, lt, identity, first))
}
