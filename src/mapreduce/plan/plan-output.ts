/**
 * Plans the output that an earlier job left in the store (`toKv`) as input: its pairs, and none of its bookkeeping.
 *
 * Invariant: all that is read is of one generation. When another one takes its place meanwhile, the job fails.
 */
import { toBytes } from '../../base/bytes.js'
import { CorruptionError, InvalidArgumentError } from '../../base/errors.js'
import { retry } from '../../base/retry.js'
import type { KeyLike, KV } from '../../engine/kv/kv.js'
import { generationPrefix } from '../output/generations.js'
import { type Committed, outputReplaced, readManifest } from '../output/manifest.js'
import { storeRetry } from '../util/store-retry.js'
import { type KeyPlanOptions, planKeys } from './plan-keys.js'
import type { InputPlan, RangeSplit } from './splits.js'

/** Undefined: no job has written there. */
export async function planOutput(kv: KV, prefix: KeyLike, options: KeyPlanOptions): Promise<InputPlan | undefined> {
  const { runtime, signal } = options
  const patiently = <T>(task: () => Promise<T>): Promise<T> => retry({ ...storeRetry, runtime, signal }, task)
  const current = await patiently(() => committedAt(kv, prefix, signal))
  if (current === undefined) {
    const found = await patiently(() => outputBelow(kv, prefix, signal))
    if (found === undefined) return undefined
    throw new InvalidArgumentError(
      `the keys with this prefix are a job's output: fromKv({ prefix: ${JSON.stringify(found)} }) reads its pairs`,
      'INPUT_UNREADABLE',
    )
  }
  const base = generationPrefix(prefix, current.generation)
  const [first] = options.earlier ?? []
  if (first !== undefined && Buffer.compare(first.range.from, base) !== 0) throw outputReplaced()
  const plan = await planKeys(kv, base, options)
  const ofOutput = (splits: InputPlan['splits']): RangeSplit[] =>
    splits.map((split) => ({ ...(split as RangeSplit), prefixBytes: base.length }))
  return {
    splits: ofOutput(plan.splits),
    divide: async (range, shard) => ofOutput(await plan.divide(range, shard)),
    check: async () => {
      const now = await patiently(() => committedAt(kv, prefix, signal))
      if (now?.generation !== current.generation) throw outputReplaced()
    },
    close: () => plan.close(),
  }
}

async function committedAt(kv: KV, prefix: KeyLike, signal: AbortSignal): Promise<Committed | undefined> {
  try {
    const { current, claim } = (await readManifest(kv, prefix, signal)).manifest
    if (current === undefined && claim !== undefined)
      throw new InvalidArgumentError(`job ${claim.job} has not finished the output there`, 'INPUT_UNREADABLE')
    return current
  } catch (error) {
    // A key of the application's own that has this name.
    if (error instanceof CorruptionError) return undefined
    throw error
  }
}

/** The prefix of an output that the given one leaves out the end of, as `counts` does of `counts/`. */
async function outputBelow(kv: KV, prefix: KeyLike, signal: AbortSignal): Promise<string | undefined> {
  const start = toBytes(prefix)
  if (start.length === 0) return undefined
  for await (const { key } of kv.scan({ prefix: start, limit: 1, signal })) {
    const found = /^(.*?)data\/[0-9a-f]{32}\//s.exec(Buffer.from(key).toString('utf8'))?.[1]
    if (found !== undefined && (await committedAt(kv, found, signal)) !== undefined) return found
  }
  return undefined
}
