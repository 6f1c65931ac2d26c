/**
 * Mapper turns the records of one map task of `aggregate` into summaries.
 *
 * Invariant: an empty cell, the `\N` of MySQL, a null and a missing field are all null.
 */

import type { InputRecord, MapContext, TaskContext } from '../../api/job.js'
import type { TaskMapper } from '../../api/task-mapper.js'
import { type CellSource, cellText } from '../column.js'
import { HeldGroups } from '../held-groups.js'
import type { Condition } from './condition.js'
import { emptyGroup, lastKey, summaryKey, valueKey, withCell } from './group-keys.js'
import { NumberColumn } from './number-column.js'
import type { Query } from './query.js'
import { addNumber, addRecord, checkCurrencies, emptySummary, literalBit, type Summary } from './summary.js'

type Emit = MapContext<string, Summary>['emit']
type PlacedCondition = Condition & { readonly at: number }

const orNull = (cell: unknown): unknown => (cell === undefined || cell === '' || cell === '\\N' ? null : cell)

export class Mapper {
  readonly #query: Query
  readonly #columns: readonly NumberColumn[]
  /** The following lists hold indexes of `#columns`, and so of the cells of a record. */
  readonly #by: readonly number[]
  readonly #numeric: readonly number[]
  readonly #distinct: readonly number[]
  readonly #conditions: readonly PlacedCondition[]
  /** The conditions that no cell of this task has confirmed yet. */
  #unconfirmed: readonly PlacedCondition[]
  /** The start of each group's key. */
  readonly #mark: string
  #held: HeldGroups<Summary> | undefined
  #hasStarted = false

  constructor(query: Query, context: TaskContext) {
    const indexOf = (name: string) => query.inputs.indexOf(name)
    this.#query = query
    this.#mark = emptyGroup(query.top !== undefined)
    this.#columns = query.inputs.map((name) => new NumberColumn(name, context, query.decimal))
    this.#by = query.by.map(indexOf)
    this.#numeric = query.numeric.map(indexOf)
    this.#distinct = query.distinct.map(indexOf)
    this.#conditions = query.conditions.map((condition) => ({ ...condition, at: indexOf(condition.column) }))
    this.#unconfirmed = this.#conditions.filter(({ confirm }) => confirm !== undefined)
  }

  map(record: InputRecord, emit: Emit): void {
    // All columns are read before the filter, so that a column counts as present even if only excluded records have it.
    const cells = this.#columns.map((column) => orNull(column.read(record)))
    if (this.#matches(cells, record)) this.#summarize(cells, record, emit)
    // This comes last, because the pairs of a record that is skipped as bad are discarded.
    if (!this.#hasStarted) this.#start(emit)
  }

  /** From now on, adds records to the summaries of their groups, instead of emitting one for each. */
  holdGroups(emit: Emit): TaskMapper {
    const held = new HeldGroups(
      () => emptySummary(this.#numeric.length),
      (cells, summary) => emit(summaryKey(this.#mark + cells), summary),
    )
    this.#held = held
    return {
      map: (record) => this.map(record, emit),
      mapCells: (cells: unknown[], file) => {
        for (let at = 0; at < cells.length; at++) if ((cells[at] as string).length <= 2) cells[at] = orNull(cells[at])
        if (this.#matches(cells, file)) this.#summarize(cells, file, emit)
      },
      flush: () => held.flush(),
    }
  }

  #matches(cells: readonly unknown[], record: CellSource): boolean {
    // Every record may confirm a condition, also one that an earlier condition excludes.
    if (this.#unconfirmed.length > 0) this.#confirm(cells, record)
    for (const { at, test } of this.#conditions) if (!test(cells[at], this.#columns[at]!, record)) return false
    return true
  }

  #confirm(cells: readonly unknown[], record: CellSource): void {
    this.#unconfirmed = this.#unconfirmed.filter(
      ({ at, confirm }) => cells[at] === null || !confirm!(cells[at], this.#columns[at]!, record),
    )
  }

  #summarize(cells: readonly unknown[], record: CellSource, emit: Emit): void {
    let group = ''
    let literals = 0
    for (let index = 0; index < this.#by.length; index++) {
      const cell = cells[this.#by[index]!]
      if (typeof cell !== 'string' && typeof cell !== 'object') literals |= literalBit(index)
      group = withCell(group, index, cell === null ? '' : cellText(cell))
    }
    const summary = this.#held?.totalOf(group) ?? emptySummary(this.#numeric.length)
    addRecord(summary, literals)
    for (let index = 0; index < this.#numeric.length; index++) {
      const at = this.#numeric[index]!
      if (cells[at] === null) continue
      const column = this.#columns[at]!
      const number = column.number(cells[at], record)
      addNumber(summary, index, number)
      // `reduce` checks this too, but cannot name the record.
      if (number.length > 2) checkCurrencies(summary, index, column.name)
    }
    if (this.#held === undefined) emit(summaryKey(this.#mark + group), summary)
    for (let index = 0; index < this.#distinct.length; index++) {
      const cell = cells[this.#distinct[index]!]
      if (cell !== null) emit(valueKey(this.#mark + group, index, cellText(cell)), [0, 0])
    }
  }

  /** Emits the keys that `reduce` needs even if no record matches. */
  #start(emit: Emit): void {
    this.#hasStarted = true
    const { by, top, numeric } = this.#query
    if (by.length === 0) emit(summaryKey(this.#mark), emptySummary(numeric.length))
    if (top !== undefined) emit(lastKey, [0, 0])
  }
}
