/**
 * The calls that Store adds to KV.
 *
 * Invariant: each call is exactly as atomic as the transactions that it consists of; see its description in
 * extended-kv.ts.
 */

import { toLatin1 } from '../../base/bytes.js'
import { InvalidArgumentError } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import { callback } from '../../base/options/option-kinds.js'
import { checkArgument, checkOptions } from '../../base/options/options.js'
import type {
  FenceOptions,
  KeyLike,
  KeyValue,
  LifetimeOptions,
  ManyUpdater,
  TxnOperation,
  UpdateOptions,
  WriteResult,
} from '../kv.js'
import { kvShapes } from '../option-shapes.js'
import { copy, copyBytes } from './copies.js'
import { BatchSize, listOf } from './kv-arguments.js'
import {
  type CompareAndSet,
  type ConvenienceOptions,
  changeOfMany,
  type Entries,
  entriesAfter,
  type Repeater,
  resultOf,
  splitExpiry,
  stepOptions,
  update,
} from './kv-conveniences.js'
import { checkTouchOptions } from './update-rules.js'

export interface StoreCallOptions extends ConvenienceOptions {
  /** It is separate from `updates`, and shares no commits, so that `touch` waits for no function of the application. */
  readonly touches: Repeater
}

/** Implements `Store.touch`. */
export async function touch(
  store: StoreCallOptions,
  key: KeyLike,
  options: (FenceOptions & LifetimeOptions) | undefined,
): Promise<boolean> {
  const alone = { ...store, updates: store.touches }
  return (await update(alone, key, (current) => current?.value, checkTouchOptions(options))) !== undefined
}

/** Implements `Store.updateMany`. */
export async function updateMany(
  store: ConvenienceOptions,
  keys: readonly KeyLike[],
  updater: ManyUpdater,
  callOptions: UpdateOptions | undefined,
): Promise<Entries> {
  const checked = checkOptions(kvShapes.update, callOptions)
  checkArgument('change', updater, callback)
  const [expiry, options] = splitExpiry(checked)
  const { kv } = store
  const next = stepOptions(kv.context, options)
  const keySize = BatchSize.for(kv, listOf(keys, 'keys').length)
  const keyCopies = keys.map((key) => copy(keySize.add(key)))
  checkDistinct(keyCopies)
  const gets = keyCopies.map((key) => ({ get: key }))
  const request = (current: readonly (KeyValue | undefined)[], then: readonly TxnOperation[]) => ({
    if: keyCopies.map((key, at) => ({ key, revision: current[at]?.revision ?? 0 })),
    then,
    else: gets,
  })
  store.arguments.txn(
    request(
      [],
      keyCopies.map((key) => ({ put: key, value: '', ...expiry })),
    ),
    options,
  )
  const change = changeOfMany(updater, kv)
  // Read in one transaction, so that `change` never sees a combination of values that did not exist.
  const read = async () => (await kv.txn({ then: gets }, next())).results as Entries
  const attempt: CompareAndSet['attempt'] = async (current) => {
    const values = await resultOf(kv.context, change(current), next)
    const written = [...values.keys()].filter((at) => values[at] !== undefined)
    if (written.length === 0) return { done: current }
    const operations = written.map((at): TxnOperation => {
      const value = values[at]
      return value == null ? { delete: keyCopies[at]! } : { put: keyCopies[at]!, value, ...expiry }
    })
    const { succeeded, results } = await kv.txn(request(current, operations), next())
    if (!succeeded) return { current: results as Entries }
    const resultsByKey = new Map(written.map((at, position) => [at, results[position] as WriteResult]))
    return { done: entriesAfter(keyCopies, current, values, (at) => resultsByKey.get(at)!) }
  }
  return store.updates.repeat({ keys: keyCopies, next, read, attempt })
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
