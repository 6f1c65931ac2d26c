/**
 * Reducer turns the summaries of one reduce task of `aggregate` into rows. It relies on the order of the keys
 * (group-keys.ts).
 *
 * Invariant: it holds one group at a time, and with `top` at most twice as many rows as are wanted.
 */
import type { AggregateRow } from '../../api/aggregate-params.js'
import { divide, toNumber } from './decimal.js'
import { cellsOfKey, columnOfKey, lastKey } from './group-keys.js'
import type { Aggregate, Query } from './query.js'
import { checkCurrencies, literalBit, merge, numbersOf, type Summary } from './summary.js'

type Cell = AggregateRow[string]

export class Reducer {
  readonly #query: Query
  /** The number of different values that each `distinct` column has in the current group. */
  readonly #distinct: number[]
  /** The candidates for `top`. Rows that rank equally are in the order of their keys. */
  readonly #best: [key: string, row: AggregateRow][] = []

  constructor(query: Query) {
    this.#query = query
    this.#distinct = query.distinct.map(() => 0)
  }

  reduce(key: string, summaries: Iterable<Summary>, emit: (key: string, row: AggregateRow) => void): void {
    const { by, top } = this.#query
    const column = columnOfKey(key)
    if (column !== undefined) this.#distinct[column]!++
    else if (key === lastKey) for (const pair of this.#keepBest()) emit(...pair)
    else {
      const cells = by.length === 0 ? ['total'] : cellsOfKey(key)
      const outputKey = cells.length === 1 ? cells[0]! : JSON.stringify(cells)
      const row = this.#rowOf(cells, summaries)
      this.#distinct.fill(0)
      if (top === undefined) emit(outputKey, row)
      else if (this.#best.push([outputKey, row]) >= 2 * top.limit) this.#keepBest()
    }
  }

  #rowOf(cells: readonly string[], summaries: Iterable<Summary>): AggregateRow {
    let total: Summary | undefined
    for (const summary of summaries) total = total === undefined ? summary : merge(total, summary)
    for (const [index, name] of this.#query.numeric.entries()) checkCurrencies(total!, index, name, cells)
    const row: Record<string, Cell> = {}
    for (const [index, name] of this.#query.by.entries()) {
      const text = cells[index]!
      row[name] = text === '' ? null : total![1] & literalBit(index) ? literalOf(text) : text
    }
    for (const aggregate of this.#query.aggregates) row[aggregate.name] = this.#valueOf(aggregate, total!)
    return row
  }

  #valueOf({ kind, column }: Aggregate, total: Summary): Cell {
    if (kind === 'count') return total[0]
    if (kind === 'distinct') return this.#distinct[this.#query.distinct.indexOf(column)]!
    const { count, sum, min, max } = numbersOf(total, this.#query.numeric.indexOf(column))
    if (count === 0) return null
    if (kind === 'sum') return toNumber(sum)
    if (kind === 'mean') return divide(sum, count)
    return kind === 'min' ? min : max
  }

  /** Sorts the candidates, with nulls last, and drops those beyond the limit. */
  #keepBest(): readonly [string, AggregateRow][] {
    const { name, limit, isAscending } = this.#query.top!
    this.#best.sort(([, { [name]: left = null }], [, { [name]: right = null }]) => {
      if (left === null || right === null) return Number(left === null) - Number(right === null)
      return (Number(left > right) - Number(left < right)) * (isAscending ? 1 : -1)
    })
    this.#best.splice(limit)
    return this.#best
  }
}

/** Restores a number or a boolean from its text. */
function literalOf(text: string): Cell {
  if (text === 'true' || text === 'false') return text === 'true'
  const number = Number(text)
  if (!Number.isFinite(number)) return text
  return !Number.isSafeInteger(number) && /^-?\d+$/.test(text) ? BigInt(text) : number
}
