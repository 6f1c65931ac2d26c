/**
 * Joins two inputs by key. A join is an ordinary job that `defineJoin` builds.
 *
 * Invariant: for each key, the records of the right side are held in memory and those of the left side are streamed.
 */

import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import { checkPart, checkSurplus } from '../../base/options/options.js'
import type { KeyParts } from '../../view/view.js'
import { type Finding, report } from './column-findings.js'
import { defineJob, type InputRecord, type Job, type JobDefinition, type RecordOf } from './job.js'
import { jobParts } from './option-shapes.js'

/**
 * The join key of a record. A number or bigint is converted to a string. Undefined means that the record is not on this
 * side.
 */
export type JoinKey = string | number | bigint | undefined

/** The settings that all joins share. */
export interface JoinSides<Out, Reads = unknown, Key = JoinKey>
  extends Pick<
    JobDefinition<string, unknown, Out, unknown, Reads>,
    'name' | 'input' | 'format' | 'sorted' | 'unordered' | 'reads' | 'writes'
  > {
  /**
   * Returns the join key of a record on the left side, or undefined for any other record. Null, NaN and an empty cell
   * of CSV are missing keys. They match nothing, and an outer join keeps their records under the key `''`. An outer
   * join fails if both `left` and `right` return undefined for a record.
   */
  left(record: RecordOf<Reads>): Key
  /**
   * Returns the join key of a record on the right side, or undefined for any other record. The right records of a key
   * are held in memory, so this should be the side with fewer records per key.
   */
  right(record: RecordOf<Reads>): Key
  /** Returns the key of a result of `join`. A view needs a different one for each result. Default: the join key. */
  outputKey?: { method(result: Out, joinKey: string): string | KeyParts }['method'] | undefined
}

/**
 * The definition of a join. `join` is called for each pair of a left and a right record with the same key, and returns
 * their output; undefined adds nothing. It receives the `value` of view, CSV, JSON and Parquet records, and the `text`
 * of all others. `Left` and `Right` are the types of these arguments.
 */
export type JoinDefinition<Left, Right, Out, Reads = unknown, Key = JoinKey> = JoinSides<Out, Reads, Key> &
  (
    | {
        /** An inner join, the default: only records that have a match are joined. */
        readonly keep?: 'inner' | undefined
        /** Returns the output for a left and a right record with the same key. */
        join(left: Left, right: Right, key: string): Out | undefined
      }
    | {
        /** A left outer join: a left record without a match is joined with undefined. */
        readonly keep: 'left'
        /** Returns the output for a left record and a matching right record, which is undefined if there is none. */
        join(left: Left, right: Right | undefined, key: string): Out | undefined
      }
    | {
        /** A full outer join: a record of either side without a match is joined with undefined. */
        readonly keep: 'full'
        /** Returns the output for two records with the same key. A side that has no such record is undefined. */
        join(left: Left | undefined, right: Right | undefined, key: string): Out | undefined
      }
  )

/** Marks the jobs that `defineJoin` has built, in a way that other copies of the package recognize. */
const joinMark = Symbol.for('quorate.mapreduce.join')
const marked: object = { [joinMark]: true }

/** The right side sorts first, so that it is in memory before the left side is streamed. */
const sides = { right: 0, left: 1 } as const
type TaggedRecord = readonly [side: number, record: unknown]

/**
 * Creates a job that joins two inputs by key.
 *
 * @throws InvalidArgumentError `INVALID_JOB` if a function is missing or an option is invalid.
 * @example
 * export default defineJoin<{ amount: string }, { name: string }, string>({
 *   name: 'orders-with-names',
 *   input: 'csv',
 *   left: ({ key, value }) => (key.endsWith('orders.csv') ? value.customer : undefined),
 *   right: ({ key, value }) => (key.endsWith('customers.csv') ? value.id : undefined),
 *   join: (order, customer) => `${customer.name}: ${order.amount}`,
 * })
 */
export function defineJoin<Left, Right, Out = unknown, Reads = unknown>(
  definition: JoinDefinition<Left, Right, Out, Reads, JoinKey | null>,
): Job<string, readonly [side: number, record: unknown], Out> {
  checkSurplus('defineJoin', 1, arguments)
  const reject = (reason: string): never => {
    throw new InvalidArgumentError(`Invalid join definition: ${reason}`, 'INVALID_JOB')
  }
  try {
    checkPart(jobParts.join, definition, 'the definition')
  } catch (error) {
    reject(messageOf(error))
  }
  const { left, right, join, outputKey, keep = 'inner', ...job } = definition as JoinDefinition<Left, Right, Out>
  for (const [name, value] of Object.entries({ left, right, join }))
    if (typeof value !== 'function') reject(`${name} is not a function`)
  if (!['inner', 'left', 'full'].includes(keep)) reject(`keep must be "inner", "left" or "full", got "${keep}"`)
  const hasValues = job.input !== undefined && job.input !== 'lines' && job.input !== 'files'
  const joined = join as (left: unknown, right: unknown, key: string) => Out | undefined
  /** A task is recognized by its `counter` function. */
  const reportedByTask = new WeakMap<object, Set<Finding>>()
  return defineJob<string, TaggedRecord, Out>({
    ...job,
    ...marked,
    streamValues: true,
    map(record, context) {
      const leftKey = joinKeyOf(left, record)
      const rightKey = joinKeyOf(right, record)
      const send = (side: keyof typeof sides, key: string | null | undefined, isKept: boolean): void => {
        if (key === undefined || (key === null && !isKept)) return
        context.emit(key ?? missingKeys[side], [
          sides[side],
          hasValues || record.isDecoded ? record.value : record.text,
        ])
      }
      send('left', leftKey, keep !== 'inner')
      send('right', rightKey, keep === 'full')
      if (keep === 'inner') return
      if (leftKey === undefined && rightKey === undefined) throw onNeitherSide()
      const finding = findingOf(leftKey, rightKey, keep)
      if (finding === undefined) return
      const reported = reportedByTask.get(context.counter) ?? new Set()
      if (reported.has(finding)) return
      reportedByTask.set(context.counter, reported.add(finding))
      report(
        context,
        finding,
        job.name,
        JSON.stringify([record.source, String(record.key).slice(-70)].join(' ').trim()),
      )
    },
    sortValues: ([side]) => side,
    reduce(pairKey, values, context) {
      const { emit } = context
      const key = pairKey === missingKeys.left || pairKey === missingKeys.right ? '' : pairKey
      const rightRecords: unknown[] = []
      const add = (leftValue: unknown, rightValue: unknown): void => {
        const result = joined(leftValue, rightValue, key)
        if (result !== undefined) emit(outputKey ? (outputKey(result, key) as string) : key, result)
      }
      let isRightOnly = true
      for (const [side, record] of values) {
        if (side === sides.right) {
          rightRecords.push(record)
          continue
        }
        if (isRightOnly && rightRecords.length > 0 && looksMissing(key)) throw matchedAsText()
        isRightOnly = false
        for (const rightRecord of rightRecords) add(record, rightRecord)
        if (rightRecords.length === 0 && keep !== 'inner') add(record, undefined)
      }
      if (isRightOnly && keep === 'full') for (const rightRecord of rightRecords) add(undefined, rightRecord)
    },
  })
}

/** A missing key matches nothing, like null in SQL, because each side has a key of its own for it. */
const missingKeys = { left: '\u0001missing left key', right: '\u0001missing right key' } as const

const onNeitherSide = (): InvalidArgumentError =>
  new InvalidArgumentError(
    'left and right both return undefined, so the outer join would lose this record: check the name of the field, ' +
      'or return null for a missing key, as in `value.customer ?? null`',
    'INVALID_KEY',
  )

const matchedAsText = (): InvalidArgumentError =>
  new InvalidArgumentError(
    'records of both sides have this join key, which looks like a missing value: return null, which matches nothing, ' +
      "or, if it is a real key, add a prefix to the keys of both sides, as in `'id ' + value.id`",
    'INVALID_KEY',
  )

/** Only the whole input shows whether a record that is on both sides belongs to a self join. */
function findingOf(
  left: string | null | undefined,
  right: string | null | undefined,
  keep: string,
): Finding | undefined {
  if (left === undefined || right === undefined) return undefined
  if (left !== null && right !== null) return 'self join'
  return left === null || keep === 'full' ? 'null side' : undefined
}

type KeyFunction = (record: InputRecord) => string | number | bigint | null | undefined

/** Returns null if the key is missing, and undefined if the record is not on this side. */
function joinKeyOf(keyOf: KeyFunction, record: InputRecord): string | null | undefined {
  const key = keyOf(record)
  if (Number.isNaN(key) || (record.isCsv && isEmptyCell(key) && dependsOnEmptyCell(keyOf, record, key))) return null
  if (typeof key === 'number' || typeof key === 'bigint') return `${key}`
  if (typeof key === 'string' || key === null || key === undefined) return key
  throw new InvalidArgumentError(
    `left and right must return a string or a number, null for a missing key, or undefined for a record of the other side, got ${describe(key)}`,
    'INVALID_KEY',
  )
}

const isEmptyCell = (cell: unknown): boolean => cell === '' || cell === '\\N'

/** Tells an empty cell from the constant key `''` of a cross join, by asking for the key with the cells filled in. */
function dependsOnEmptyCell(keyOf: KeyFunction, record: InputRecord, key: unknown): boolean {
  const empty = Object.entries(record.value).filter(([, cell]) => isEmptyCell(cell))
  for (const [name] of empty) record.value[name] = '1'
  try {
    return keyOf(record) !== key
  } catch {
    return true
  } finally {
    for (const [name, cell] of empty) record.value[name] = cell
  }
}

/** Whether a key is the text of a missing value, as `String(undefined)` is. */
const looksMissing = (key: string): boolean => isEmptyCell(key) || /^(?:null|NULL|undefined|NaN)$/.test(key)

export const isJoin = (job: object): boolean => joinMark in job
