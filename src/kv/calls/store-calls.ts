/**
 * The calls that Store adds to KV. Every implementation of Store uses these functions.
 *
 * Invariant: each call is exactly as atomic as the transactions that it consists of; see its description in
 * extended-kv.ts.
 */
import { toBytes, toLatin1 } from '../../base/bytes.js'
import { InvalidArgumentError } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import { callback, list } from '../../base/options/option-kinds.js'
import { checkArgument, checkOptions, optionTable } from '../../base/options/options.js'
import type { ManyUpdater } from '../extended-kv.js'
import type { FenceOptions, KeyLike, KeyValue, LifetimeOptions, TxnOperation, WriteResult } from '../kv.js'
import { copy, copyBytes } from './copies.js'
import { listOf } from './kv-arguments.js'
import {
  type ConvenienceOptions,
  entryOf,
  repeatInTurns,
  resultOf,
  stepOptions,
  update,
  withCopiedFence,
} from './kv-conveniences.js'

type Entries = (KeyValue | undefined)[]

/** Implements `Store.touch`. */
export async function touch(
  context: ConvenienceOptions,
  key: KeyLike,
  options: FenceOptions & LifetimeOptions,
): Promise<boolean> {
  // It shares no commit, because it would then wait for the functions of other calls.
  const alone = { ...context, turns: context.turns?.forTouch, sharing: undefined }
  return (await update(alone, key, (current) => current?.value, options)) !== undefined
}

/** Implements `Store.updateMany`. */
export async function updateMany(
  context: ConvenienceOptions,
  keys: readonly KeyLike[],
  change: ManyUpdater,
  callOptions: FenceOptions & LifetimeOptions,
): Promise<(KeyValue | undefined)[]> {
  const { ttlMs, lease, ...options } = checkOptions(optionTable.change, callOptions, keys)
  checkArgument('change', change, callback)
  const { kv } = context
  const next = stepOptions(context, withCopiedFence(options))
  const keyCopies = listOf(keys, 'keys').map(copy)
  checkDistinct(keyCopies)
  const gets = keyCopies.map((key) => ({ get: key }))
  const request = (current: readonly (KeyValue | undefined)[], then: readonly TxnOperation[]) => ({
    if: keyCopies.map((key, at) => ({ key, revision: current[at]?.revision ?? 0 })),
    then,
    else: gets,
  })
  context.check?.(
    request(
      [],
      keyCopies.map((key) => ({ put: key, value: '', ttlMs, lease })),
    ),
    options,
  )
  // Read in one transaction, so that `change` never sees a combination of values that did not exist.
  const read = async () => (await kv.txn({ then: gets }, next())).results as Entries
  return repeatInTurns<Entries, Entries>(context, keyCopies, next, read, async (current) => {
    const changes = await resultOf(context, change(current), next)
    checkArgument('the result of change', changes, list)
    if (changes.length !== keyCopies.length)
      throw new InvalidArgumentError(`Expected \`change\` to return ${keyCopies.length} values, got ${changes.length}`)
    const values = changes.map((value) => (value == null ? value : toBytes(copy(value))))
    const written = [...values.keys()].filter((at) => values[at] !== undefined)
    if (written.length === 0) return { done: current }
    const operations = written.map((at): TxnOperation => {
      const value = values[at]
      return value == null ? { delete: keyCopies[at]! } : { put: keyCopies[at]!, value, ttlMs, lease }
    })
    const { succeeded, results } = await kv.txn(request(current, operations), next())
    if (!succeeded) return { current: results as Entries }
    const updated = [...current]
    for (const [position, at] of written.entries()) {
      const value = values[at]
      updated[at] = value == null ? undefined : entryOf(keyCopies[at]!, value, results[position] as WriteResult)
    }
    return { done: updated }
  })
}

/** Both mentions of a key would receive its old value, and the later write would undo the earlier one. */
export function checkDistinct(keys: readonly KeyLike[]): void {
  const seen = new Set<string>()
  for (const key of keys) {
    const bytes = copyBytes(key, 'a key')
    if (seen.has(toLatin1(bytes)))
      throw new InvalidArgumentError(`Expected each key only once, got ${describe(bytes.toString())} twice`)
    seen.add(toLatin1(bytes))
  }
}
