/**
 * The members of Store that are more than KV: every implementation has them from here.
 *
 * Invariant: each is exactly as atomic as the transactions that it consists of, as its description says.
 */
import { toBytes } from '../../../base/bytes.js'
import { InvalidArgumentError } from '../../../base/errors.js'
import { describe } from '../../../base/options/messages.js'
import { callback } from '../../../base/options/option-kinds.js'
import { checkArgument, checkOptions, optionTable } from '../../../base/options/options.js'
import type { ClearOptions, ManyUpdater } from '../extended-kv.js'
import type { FenceOptions, KeyLike, KeyValue, KV, LifetimeOptions, TxnOperation, WriteResult } from '../kv.js'
import { listOf } from './kv-arguments.js'
import { answerOf, type ConvenienceOptions, copy, entryOf, keep, steps, update } from './kv-conveniences.js'

/** So many deletes are under way at a time. */
const clearedAtOnce = 1000

/** `Store.clear`. */
export async function clear(kv: Pick<KV, 'keys' | 'delete'>, wanted: ClearOptions): Promise<number> {
  const { prefix, gt, gte, lt, lte, limit, reverse, signal, timeoutMs, fence } = checkOptions(optionTable.clear, wanted)
  if ([prefix, gt, gte, lt, lte].every((bound) => bound === undefined))
    throw new InvalidArgumentError("Expected bounds of what to delete; everything is `{ prefix: '' }`")
  const options = keep({ signal, timeoutMs, fence })
  let deleted = 0
  let keys: Uint8Array[] = []
  const deleteAll = async () => {
    const results = await Promise.all(keys.map((key) => kv.delete(key, options)))
    deleted += results.filter((result) => result.deleted).length
    keys = []
  }
  for await (const key of kv.keys({ prefix, gt, gte, lt, lte, limit, reverse, signal, timeoutMs }))
    if (keys.push(key) === clearedAtOnce) await deleteAll()
  await deleteAll()
  return deleted
}

/** `Store.touch`. */
export async function touch(
  parts: ConvenienceOptions,
  key: KeyLike,
  options: FenceOptions & LifetimeOptions,
): Promise<boolean> {
  return (await update(parts, key, (current) => current?.value, options)) !== undefined
}

/** `Store.updateMany`. */
export async function updateMany(
  parts: ConvenienceOptions,
  keys: readonly KeyLike[],
  change: ManyUpdater,
  wanted: FenceOptions & LifetimeOptions,
): Promise<(KeyValue | undefined)[]> {
  const { ttlMs, lease, ...options } = checkOptions(optionTable.change, wanted)
  checkArgument('change', change, callback)
  const { kv } = parts
  const next = steps(parts, keep(options))
  const own = listOf(keys, 'keys').map(copy)
  const gets = own.map((key) => ({ get: key }))
  const request = (current: readonly (KeyValue | undefined)[], then: readonly TxnOperation[]) => ({
    if: own.map((key, at) => ({ key, revision: current[at]?.revision ?? 0 })),
    then,
    else: gets,
  })
  parts.check?.(
    request(
      [],
      own.map((key) => ({ put: key, value: '', ttlMs, lease })),
    ),
    options,
  )
  // Of one moment: the function is never shown what never was.
  let current = (await kv.txn({ then: gets }, next())).results as (KeyValue | undefined)[]
  for (;;) {
    const given = listOf(await answerOf(parts, change(current), next), 'the values that `change` gives')
    if (given.length !== own.length)
      throw new InvalidArgumentError(`Expected \`change\` to give ${own.length} values, got ${describe(given)}`)
    const values = given.map((value) => (value == null ? value : toBytes(copy(value))))
    const written = [...values.keys()].filter((at) => values[at] !== undefined)
    if (written.length === 0) return current
    const operations = written.map((at): TxnOperation => {
      const value = values[at]
      return value == null ? { delete: own[at]! } : { put: own[at]!, value, ttlMs, lease }
    })
    const { succeeded, results } = await kv.txn(request(current, operations), next())
    if (succeeded) {
      const left = [...current]
      for (const [position, at] of written.entries()) {
        const value = values[at]
        left[at] = value == null ? undefined : entryOf(own[at]!, value, results[position] as WriteResult)
      }
      return left
    }
    current = results as (KeyValue | undefined)[]
  }
}
