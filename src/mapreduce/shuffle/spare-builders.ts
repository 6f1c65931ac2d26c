/**
 * Passes the buffers of one map task on to the next task of the thread. New buffers for each task would cost a page
 * fault for every 4 KiB, and several full garbage collections.
 *
 * Invariant: spare buffers are held weakly, so a thread that has stopped mapping frees them.
 */
import { ByteBuilder } from '../util/byte-builder.js'

/** Buffers never shrink, so without a limit, skewed tasks could make the run of every part as large as a whole task. */
const maxSpareBytes = 48 * 1024 * 1024

let spare: WeakRef<readonly ByteBuilder[]> | undefined

/** Returns empty builders, which belong to the caller until it passes them to `returnBuilders`. */
export function borrowBuilders(count: number): readonly ByteBuilder[] {
  const builders = spare?.deref() ?? []
  spare = undefined
  return Array.from({ length: count }, (_, index) => builders[index] ?? new ByteBuilder())
}

export function returnBuilders(builders: readonly ByteBuilder[]): void {
  for (const builder of builders) builder.reset()
  if (builders.reduce((sum, { capacity }) => sum + capacity, 0) <= maxSpareBytes) spare = new WeakRef(builders)
}
