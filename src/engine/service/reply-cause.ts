/**
 * The optional payload of the replies `overloaded`, `stopped` and `wrongGroup`: one byte that says why the node did not
 * serve the request. It affects only error messages, so clients that do not know it can ignore it.
 */
import type { Reader } from '../../base/codec.js'

export const ReplyCause = { restoring: 1, corrupt: 2 } as const
export type ReplyCause = (typeof ReplyCause)[keyof typeof ReplyCause]

const descriptions: Readonly<Record<number, string>> = {
  [ReplyCause.restoring]: 'serves no requests until the restore of a backup is complete',
  [ReplyCause.corrupt]: 'has a corrupt replica of the group',
}

/** Describes the cause in words that follow "node <id>". Returns undefined if it is absent or unknown. */
export function describeCause(payload: Reader): string | undefined {
  return payload.remaining === 0 ? undefined : descriptions[payload.u8()]
}
