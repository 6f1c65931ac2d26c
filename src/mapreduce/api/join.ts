/**
 * Joins: the records of two inputs that have the same key, side by side, as a job like any other.
 *
 * Invariant: of one key the records of the right side are in memory, and those of the left go by.
 */
import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import { checkPart, partTable } from '../../base/options/options.js'
import { defineJob, type InputRecord, type Job, type JobDefinition } from './job.js'

/** The key of a record: text, or a number that is taken as text. Undefined: the record is not of this side. */
export type JoinKey = string | number | undefined

/** What is in every join. `Left` and `Right`: what records of the two sides are. */
export interface JoinSides<Out>
  extends Pick<JobDefinition<string, unknown, Out>, 'name' | 'input' | 'format' | 'sorted' | 'unordered'> {
  /** The key of a record of the left side. */
  left(record: InputRecord): JoinKey
  /** The key of a record of the right side. Let it be that with fewer records for a key: they are held in memory. */
  right(record: InputRecord): JoinKey
}

/**
 * The functions of a join. `join` makes the output of a record of each side: the `value` of records of CSV and JSON,
 * and the text of others. It is called for each pair that has a key in common, and undefined adds nothing.
 */
export type JoinDefinition<Left, Right, Out> = JoinSides<Out> &
  (
    | {
        /** Only records with a partner. The default. */
        readonly keep?: 'inner'
        join(left: Left, right: Right, key: string): Out | undefined
      }
    | {
        /** Records of the left side without a partner, too: with undefined in its place. */
        readonly keep: 'left'
        join(left: Left, right: Right | undefined, key: string): Out | undefined
      }
    | {
        /** All records, with undefined in the place of a partner that is not there. */
        readonly keep: 'full'
        join(left: Left | undefined, right: Right | undefined, key: string): Out | undefined
      }
  )

/** The right side comes first. */
const sides = { right: 0, left: 1 } as const
type Sided = readonly [side: number, record: unknown]

/**
 * Makes a job that joins two inputs by key.
 *
 * ```ts
 * export default defineJoin<Order, Customer, string>({
 *   name: 'orders-with-names',
 *   input: 'csv',
 *   left: ({ key, value }) => (key.endsWith('orders.csv') ? value.customer : undefined),
 *   right: ({ key, value }) => (key.endsWith('customers.csv') ? value.id : undefined),
 *   join: (order, customer) => `${customer.name}: ${order.amount}`,
 * })
 * ```
 *
 * @throws InvalidArgumentError `INVALID_JOB` when a function is missing or an option is not one of those allowed.
 */
export function defineJoin<Left, Right, Out = unknown>(
  definition: JoinDefinition<Left, Right, Out>,
): Job<string, readonly [side: number, record: unknown], Out> {
  const refuse = (why: string): never => {
    throw new InvalidArgumentError(`this is not a join: ${why}`, 'INVALID_JOB')
  }
  try {
    checkPart(partTable.join, definition, 'the definition')
  } catch (error) {
    refuse(messageOf(error))
  }
  const { left, right, join, keep = 'inner', ...job } = definition
  for (const [name, given] of Object.entries({ left, right, join }))
    if (typeof given !== 'function') refuse(`${name} is not a function`)
  if (!['inner', 'left', 'full'].includes(keep)) refuse('keep is none of "inner", "left" and "full"')
  const hasValues = job.input === 'csv' || job.input === 'json'
  const joined = join as (left: unknown, right: unknown, key: string) => Out | undefined
  return defineJob<string, Sided, Out>({
    ...job,
    map(record, { emit }) {
      for (const [side, key] of [
        [sides.left, left(record)],
        [sides.right, right(record)],
      ] as const)
        if (key !== undefined)
          emit(typeof key === 'number' ? `${key}` : key, [side, hasValues ? record.value : record.text])
    },
    sortValues: ([side]) => side,
    reduce(key, values, { emit }) {
      const partners: unknown[] = []
      const add = (one: unknown, other: unknown): void => {
        const result = joined(one, other, key)
        if (result !== undefined) emit(key, result)
      }
      let isAlone = true
      for (const [side, record] of values) {
        if (side === sides.right) {
          partners.push(record)
          continue
        }
        isAlone = false
        for (const partner of partners) add(record, partner)
        if (partners.length === 0 && keep !== 'inner') add(record, undefined)
      }
      if (isAlone && keep === 'full') for (const partner of partners) add(undefined, partner)
    },
  })
}
