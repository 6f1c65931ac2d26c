/**
 * Plans the views and ranges of `fromKv`, and keeps their snapshot alive.
 *
 * Invariants:
 * 1. The splits are planned from the same snapshot that their tasks read.
 * 2. Only coordinators hold the snapshot. One that hands the job on does not release it, so its successor finds it.
 */
import { toLatin1 } from '../../base/bytes.js'
import { ControlLoop } from '../../base/control-loop.js'
import { InvalidArgumentError } from '../../base/errors.js'
import { printableKey } from '../../base/printable.js'
import { retry } from '../../base/retry.js'
import type { KV } from '../../kv/kv.js'
import { decodeSnapshotId, encodeSnapshotId, renewalMs, snapshotsOf } from '../../kv/snapshots/source.js'
import type { JobInput, KeySource } from '../api/input.js'
import { overlap, readsSnapshot, sourcesOf } from '../api/store-input.js'
import { storeRetry } from '../util/store-retry.js'
import { type KeyPlanOptions, planKeys } from './plan-keys.js'
import { committedAt } from './plan-output.js'
import type { InputPlan } from './splits.js'

const releaseTimeoutMs = 1000

export async function planRanges(kv: KV, input: JobInput, options: KeyPlanOptions): Promise<InputPlan> {
  const { runtime, signal } = options
  const retrying = { ...storeRetry, runtime, signal }
  const sources = sourcesOf(input).filter((source) => overlap(source))
  for (const { prefix } of sources)
    if (await retry(retrying, () => committedAt(kv, prefix, signal)))
      throw new InvalidArgumentError(
        `The keys with the prefix ${printableKey(prefix)} are in the internal format of \`toKv({ prefix })\`: read them with \`fromKv({ prefix })\` alone, or write them to a view`,
        'INPUT_UNREADABLE',
      )
  if (!readsSnapshot(input) || sources.length === 0) return planKeys(kv, sources, options)
  const snapshots = snapshotsOf(kv)
  const held =
    options.snapshot === undefined
      ? await retry(retrying, () => snapshots.take(spanOf(sources), false, { signal }))
      : snapshots.open(decodeSnapshotId(options.snapshot))
  // A lost snapshot matters only if a task still needs it, and that task reports it.
  const renew = () => void held.renew({ timeoutMs: renewalMs }).catch(() => {})
  const renewals = new ControlLoop(runtime, renew)
  renewals.start(renewalMs)
  if (options.snapshot !== undefined) renew()
  const close = async (hasMoved = false) => {
    if (renewals.signal.aborted) return
    renewals.close()
    if (!hasMoved) await held.release({ timeoutMs: releaseTimeoutMs }).catch(() => {})
  }
  const snapshot = encodeSnapshotId(held.description)
  try {
    return { ...(await planKeys(kv, sources, { ...options, snapshot })), snapshot, close }
  } catch (error) {
    await close()
    throw error
  }
}

function spanOf(sources: readonly KeySource[]) {
  const parts = sources.map(({ from, to }) => ({ gte: toLatin1(from), lt: to === undefined ? null : toLatin1(to) }))
  return { gte: parts[0]!.gte, lt: parts.at(-1)!.lt, parts }
}
