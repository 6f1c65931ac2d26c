/**
 * Infers from a history which transactions committed and the order of each key's appends, and reports the anomalies
 * that need no graph.
 *
 * Only the reads of committed transactions count: an attempt that fails may have seen anything. A transaction with an
 * unknown outcome is committed if a committed one has read one of its elements, and is otherwise ignored.
 */
import { type Anomaly, type AnomalyKind, describeList, type TransactionRecord } from './history.js'

interface Append {
  readonly writer: number
  /** The element that the same transaction appended to the key before this one. */
  readonly previous: number | undefined
  isLast: boolean
}

export interface KeyOrder {
  readonly key: string
  readonly appends: Map<number, Append>
  /** The longest list that was read. Every other read must be a prefix of it. */
  order: readonly number[]
  longestReader: number
  /** How many elements of other transactions each reader saw. */
  readonly reads: { readonly reader: number; readonly length: number }[]
  /** Committed transactions with an append that no read shows, which therefore follows all of `order`. */
  readonly unseenWriters: Set<number>
}

export class KeyOrders {
  readonly keys = new Map<string, KeyOrder>()
  readonly committed = new Set<number>()
  readonly anomalies: Anomaly[] = []
  readonly #history: readonly TransactionRecord[]

  constructor(history: readonly TransactionRecord[]) {
    this.#history = history
    for (const [position, { outcome }] of history.entries()) {
      this.#indexAppends(position)
      if (outcome === 'ok') this.committed.add(position)
    }
    // The loop also visits the transactions that these reads prove to be committed.
    for (const position of this.committed) this.#checkReads(position)
    for (const key of this.keys.values()) this.#checkOrder(key)
  }

  #of(key: string): KeyOrder {
    if (!this.keys.has(key)) {
      this.keys.set(key, { key, appends: new Map(), order: [], longestReader: -1, reads: [], unseenWriters: new Set() })
    }
    return this.keys.get(key)!
  }

  #report(kind: AnomalyKind, message: string, ...transactions: number[]): void {
    this.anomalies.push({ kind, message, transactions })
  }

  #indexAppends(writer: number): void {
    const latest = new Map<string, number>()
    for (const step of this.#history[writer]!.operations) {
      if (step.kind !== 'append') continue
      const { appends } = this.#of(step.key)
      if (appends.has(step.element)) {
        throw new RangeError(`The history appends ${step.element} to ${step.key} twice; elements must be unique`)
      }
      const previous = latest.get(step.key)
      if (previous !== undefined) appends.get(previous)!.isLast = false
      appends.set(step.element, { writer, previous, isLast: true })
      latest.set(step.key, step.element)
    }
  }

  #checkReads(reader: number): void {
    const ownAppends = new Map<string, number[]>()
    const firstLengths = new Map<string, number>()
    for (const step of this.#history[reader]!.operations) {
      const own = ownAppends.get(step.key) ?? []
      if (step.kind === 'append') {
        ownAppends.set(step.key, [...own, step.element])
        continue
      }
      const key = this.#of(step.key)
      const { list } = step
      const length = list.length - own.length
      const last = key.appends.get(list[length - 1]!)
      const read = () => `T${reader} read ${step.key} as ${describeList(list)}`
      if (
        own.some((element, index) => list[length + index] !== element) ||
        (firstLengths.get(step.key) ?? length) !== length ||
        last?.writer === reader
      ) {
        this.#report('internal-inconsistency', `${read()}, which contradicts its other operations`, reader)
        continue
      }
      if (last?.isLast === false) {
        this.#report('intermediate-read', `${read()}, without a later append of T${last.writer}`, reader, last.writer)
      }
      firstLengths.set(step.key, length)
      if (this.#extendOrder(key, list, reader)) key.reads.push({ reader, length })
    }
  }

  /** Returns whether the list agrees with the earlier reads of the key. */
  #extendOrder(key: KeyOrder, list: readonly number[], reader: number): boolean {
    const { order, longestReader } = key
    const shared = Math.min(order.length, list.length)
    for (let index = 0; index < shared; index++) {
      if (order[index] === list[index]) continue
      const seen = `${list[index]} for T${reader} and ${order[index]} for T${longestReader}`
      this.#report('incompatible-orders', `Position ${index} of ${key.key} holds ${seen}`, reader, longestReader)
      return false
    }
    if (list.length === shared) return true
    key.order = list
    key.longestReader = reader
    for (const element of list.slice(shared)) {
      const writer = key.appends.get(element)?.writer
      if (writer !== undefined && this.#history[writer]!.outcome === 'unknown') this.committed.add(writer)
    }
    return true
  }

  #checkOrder({ key, appends, order, longestReader: reader, reads, unseenWriters }: KeyOrder): void {
    const seen = new Set<number>()
    for (const element of order) {
      const append = appends.get(element)
      const read = `T${reader} read ${element} in ${key}`
      if (append === undefined) {
        this.#report('unwritten-element', `${read}, which no transaction appended`, reader)
      } else if (seen.has(element)) {
        this.#report('doubled-element', `${read} twice`, reader, append.writer)
      } else if (!this.committed.has(append.writer)) {
        this.#report('aborted-read', `${read}, although T${append.writer} failed`, reader, append.writer)
      } else if (append.previous !== undefined && !seen.has(append.previous)) {
        this.#report('lost-element', `${read} without ${append.previous} before it`, reader, append.writer)
      }
      seen.add(element)
    }
    const startOf = (position: number) => this.#history[position]?.start ?? Number.NEGATIVE_INFINITY
    const latest = reads.reduce((best, read) => (startOf(read.reader) > startOf(best) ? read.reader : best), -1)
    for (const [element, { writer }] of appends) {
      if (seen.has(element) || !this.committed.has(writer)) continue
      unseenWriters.add(writer)
      const { outcome, end } = this.#history[writer]!
      if (outcome === 'ok' && end < startOf(latest)) {
        const message = `T${writer} appended ${element} to ${key}, but no read shows it, not even the later T${latest}`
        this.#report('lost-element', message, writer, latest)
      }
    }
  }
}
