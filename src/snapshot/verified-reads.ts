/**
 * Guards the pages that are read from a checkpoint for another node, for a Raft snapshot or a backup.
 *
 * Invariants:
 * 1. No record is returned before the verification has succeeded. Until then pages are empty, so that the receiver does
 *    not time out on a large state.
 * 2. Corruption is reported to the replica, and no page is returned once its state may no longer be used.
 * 3. The receiver gets a CorruptionError only from the last copy. Otherwise another replica can serve it.
 */
import { CorruptionError, UnavailableError } from '../base/errors.js'
import type { Runtime } from '../base/runtime.js'
import { waitAtMost } from '../base/waiting.js'
import { RaftSnapshotErrorCode } from './messages.js'
import type { RaftSnapshotCapture } from './sender.js'

export interface VerifiedReadsOptions {
  readonly replica: {
    readonly group: number
    readonly corruption: { readonly isLastCopy: boolean } | null
    reportCorruption(error: CorruptionError): void
  }
  readonly runtime: Runtime
  /** Rejects with CorruptionError if the state is damaged. */
  readonly verified: Promise<void>
  /** Whether the replica's state may still be sent. */
  readonly isAllowed: () => boolean
  readonly read: RaftSnapshotCapture['read']
}

export interface VerifiedReads {
  readonly read: RaftSnapshotCapture['read']
  /** Waits for the verification, for at most `timeoutMs`, and rejects like `read`. */
  ready(timeoutMs: number): Promise<unknown>
}

/** How long a request waits for the verification before it gets an empty page. Receivers repeat it after 500 ms. */
const pageWaitMs = 400

export function verifiedReads({ replica, runtime, verified, isAllowed, read }: VerifiedReadsOptions): VerifiedReads {
  let isVerified = false
  const done = verified.then(() => {
    isVerified = true
  })
  // The receiver may never ask for a page.
  done.catch(() => {})
  const wait = async (timeoutMs: number): Promise<boolean> => {
    if (!isVerified) await waitAtMost(runtime, timeoutMs, done)
    return isVerified
  }
  const guard = async <Result>(run: () => Promise<Result>): Promise<Result> => {
    let cause: CorruptionError | undefined
    try {
      const result = await run()
      if (isAllowed()) return result
    } catch (error) {
      if (!(error instanceof CorruptionError)) throw error
      replica.reportCorruption(error)
      // A checkpoint can outlive its replica, which then ignores the report and still looks healthy.
      if (replica.corruption?.isLastCopy && isAllowed()) throw error
      cause = error
    }
    throw new UnavailableError(`The replica of group ${replica.group} is corrupt`, RaftSnapshotErrorCode.none, {
      cause,
    })
  }
  return {
    ready: (timeoutMs) => guard(() => wait(timeoutMs)),
    read: (after, maxBytes) =>
      guard(async () => ((await wait(pageWaitMs)) ? read(after, maxBytes) : { records: [], isLast: false })),
  }
}
