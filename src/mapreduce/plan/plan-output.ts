/**
 * Plans the output that an earlier job wrote to the store (`toKv`) as an input. Only its pairs are read, not its
 * manifest.
 *
 * Invariant: everything that is read belongs to one generation, which never changes and so needs no snapshot. If another
 * generation replaces it, the job fails.
 */

import { toBytes } from '../../base/bytes.js'
import { CorruptionError, InvalidArgumentError } from '../../base/errors.js'
import { printableKey } from '../../base/printable.js'
import { retry } from '../../base/retry.js'
import type { ExtendedKV } from '../../kv/extended-kv.js'
import type { KeyLike } from '../../kv/kv.js'
import { sourceOf } from '../api/store-input.js'
import { blockPrefix, findForeignKey, releaseGuardPrefix } from '../output/generations.js'
import { type Committed, manifestKey, outputReplaced, readManifest } from '../output/manifest.js'
import { storeRetry } from '../util/store-retry.js'
import { type KeyPlanOptions, planKeys } from './plan-keys.js'
import type { InputPlan, RangeSplit } from './splits.js'

/** Returns undefined if the prefix holds no job's output. */
export async function planOutput(
  kv: ExtendedKV,
  prefix: KeyLike,
  options: KeyPlanOptions,
): Promise<InputPlan | undefined> {
  const { runtime, signal } = options
  const withRetry = <T>(task: () => Promise<T>): Promise<T> => retry({ ...storeRetry, runtime, signal }, task)
  const current = await withRetry(() => committedAt(kv, prefix, signal))
  if (current === undefined) {
    const found = await withRetry(() => outputBelow(kv, prefix, signal))
    if (found === undefined) return undefined
    throw new InvalidArgumentError(
      `The keys with this prefix are a job's output: read its pairs with fromKv({ prefix: ${JSON.stringify(found)} })`,
      'INPUT_UNREADABLE',
    )
  }
  const foreign = await withRetry(() => findForeignKey(kv, prefix, signal))
  if (foreign !== undefined)
    throw new InvalidArgumentError(
      `The input prefix holds both a job's output and other keys, such as ${printableKey(foreign)}: move those keys, or write the output to a prefix of its own`,
      'INPUT_UNREADABLE',
    )
  const base = blockPrefix(prefix, current)
  const [first] = options.earlier ?? []
  if (first !== undefined && Buffer.compare(first.range.from, base) !== 0) throw outputReplaced()
  const plan = await planKeys(kv, [sourceOf({ prefix: base })], options)
  const asOutputSplits = (splits: InputPlan['splits']): RangeSplit[] =>
    splits.map((split) => ({ ...(split as RangeSplit), prefixBytes: base.length }))
  return {
    splits: asOutputSplits(plan.splits),
    divide: async (range, shard) => asOutputSplits(await plan.divide(range, shard)),
    check: async () => {
      const now = await withRetry(() => committedAt(kv, prefix, signal))
      if (now?.generation !== current.generation) throw outputReplaced()
    },
    close: () => plan.close(),
  }
}

export async function committedAt(
  kv: ExtendedKV,
  prefix: KeyLike,
  signal: AbortSignal,
): Promise<Committed | undefined> {
  try {
    const { manifest, version } = await readManifest(kv, prefix, signal)
    const { current, claim: lock } = manifest
    if (current === undefined && lock !== undefined)
      throw new InvalidArgumentError(
        `Job ${lock.job} has not finished writing the output at this prefix`,
        'INPUT_UNREADABLE',
      )
    if (current === undefined && version > 0)
      throw new InvalidArgumentError(
        `The job that should have written an output at this prefix has failed: run it again, or delete the key ${printableKey(manifestKey(prefix))}`,
        'INPUT_UNREADABLE',
      )
    return current
  } catch (error) {
    // The key is not a manifest, but one of the application's own keys with the same name.
    if (error instanceof CorruptionError) return undefined
    throw error
  }
}

/** An output without pairs has only its manifest. */
const firstKeyOfOutput = new RegExp(`^(.*?)(?:(?:${releaseGuardPrefix})?data/[0-9a-f]{32}/|manifest$)`, 's')

/** Finds an output whose prefix starts with `prefix`, such as `counts/` when the caller passed `counts`. */
async function outputBelow(kv: ExtendedKV, prefix: KeyLike, signal: AbortSignal): Promise<string | undefined> {
  const start = toBytes(prefix)
  if (start.length === 0) return undefined
  for await (const { key } of kv.scan({ prefix: start, limit: 1, signal })) {
    const found = firstKeyOfOutput.exec(Buffer.from(key).toString('utf8'))?.[1]
    if (found !== undefined && (await committedAt(kv, found, signal)) !== undefined) return found
  }
  return undefined
}
