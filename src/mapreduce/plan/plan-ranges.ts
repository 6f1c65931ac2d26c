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
import type { ExtendedKV } from '../../kv/extended-kv.js'
import { decodeSnapshotId, encodeSnapshotId, renewalMs } from '../../kv/snapshots/source.js'
import type { JobInput, KeySource } from '../api/input.js'
import { readsSnapshot, sourcesOf } from '../api/store-input.js'
import { storeRetry } from '../util/store-retry.js'
import { type KeyPlanOptions, planKeys } from './plan-keys.js'
import { committedAt } from './plan-output.js'
import type { InputPlan } from './splits.js'

const releaseTimeoutMs = 1000

export async function planRanges(kv: ExtendedKV, input: JobInput, options: KeyPlanOptions): Promise<InputPlan> {
  const sources = sourcesOf(input).filter(canHoldKeys)
  const held = readsSnapshot(input) && sources.length > 0 ? await holdSnapshot(kv, sources, options) : undefined
  try {
    // This follows the snapshot, so it also finds an output that was begun just before.
    await refuseInternalFormat(kv, sources, options)
    return { ...(await planKeys(kv, sources, { ...options, snapshot: held?.snapshot })), ...held }
  } catch (error) {
    await held?.close()
    throw error
  }
}

const canHoldKeys = ({ from, to }: KeySource): boolean => to === undefined || Buffer.compare(from, to) < 0

async function refuseInternalFormat(
  kv: ExtendedKV,
  sources: readonly KeySource[],
  options: KeyPlanOptions,
): Promise<void> {
  const { runtime, signal } = options
  for (const { prefix } of sources)
    if (await retry({ ...storeRetry, runtime, signal }, () => committedAt(kv, prefix, signal)))
      throw new InvalidArgumentError(
        `The keys with the prefix ${printableKey(prefix)} are in the internal format of \`toKv({ prefix })\`: read them with \`fromKv({ prefix })\` alone, or write them to a view`,
        'INPUT_UNREADABLE',
      )
}

/** Takes a snapshot, or opens that of an earlier coordinator, and renews it until `close`. `snapshot` is its id. */
async function holdSnapshot(kv: ExtendedKV, sources: readonly KeySource[], options: KeyPlanOptions) {
  const { runtime, signal } = options
  const snapshots = kv.backend.snapshots
  const held =
    options.snapshot === undefined
      ? await retry({ ...storeRetry, runtime, signal }, () => snapshots.take(spanOf(sources), false, { signal }))
      : snapshots.open(decodeSnapshotId(options.snapshot))
  // A lost snapshot matters only if a task still needs it, and that task reports it.
  const renew = () => void held.renew({ timeoutMs: renewalMs }).catch(() => {})
  const renewals = new ControlLoop(runtime, renew)
  renewals.start(renewalMs)
  // No node has renewed the snapshot during the takeover.
  if (options.snapshot !== undefined) renew()
  const close = async (hasMoved = false) => {
    if (renewals.signal.aborted) return
    renewals.close()
    if (!hasMoved) await held.release({ timeoutMs: releaseTimeoutMs }).catch(() => {})
  }
  return { snapshot: encodeSnapshotId(held.description), close }
}

/** Returns the range from the first source to the last, and the parts of it that the job reads. */
function spanOf(sources: readonly KeySource[]) {
  const parts = sources.map(({ from, to }) => ({ gte: toLatin1(from), lt: to === undefined ? null : toLatin1(to) }))
  return { gte: parts[0]!.gte, lt: parts.at(-1)!.lt, parts }
}
