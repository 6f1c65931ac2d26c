/** Words the errors with which a local store reports corruption. It has no other copy, so they name the remedy. */
import { warnOfFailure } from '../../base/background.js'
import { CorruptionError, messageOf, QuorateError } from '../../base/errors.js'
import { printable, shellWord } from '../../base/printable.js'
import { UnknownVersionError } from '../storage/metadata/local-identity.js'

const maxWarnings = 100

/** Returns a `CORRUPTION` error with the same key, which also says what to do about the store in `location`. */
export function withRemedy(error: CorruptionError, location: string): CorruptionError {
  const remedy = `close the store, and save what is readable with: quorate salvage ${printable(shellWord(location))} FILE`
  return new CorruptionError(`${error.message}; ${remedy}`, 'CORRUPTION', { key: error.key, cause: error })
}

/** Like `withRemedy`, for any error. One that does not mean corrupt data is returned unchanged. */
export function explainCorruption(error: unknown, location: string): unknown {
  if (error instanceof CorruptionError && !(error instanceof UnknownVersionError)) return withRemedy(error, location)
  // LevelDB refuses all writes once a compaction has met a block that it cannot read.
  const cause = error instanceof QuorateError ? (error.cause as { code?: unknown } | undefined) : undefined
  if (cause?.code !== 'LEVEL_CORRUPTION' && !(cause instanceof CorruptionError)) return error
  return withRemedy(
    new CorruptionError(`The database is corrupt: ${messageOf(cause)}`, 'CORRUPTION', { cause }),
    location,
  )
}

/** Returns a function that emits one process warning for each distinct error, for work that meets it repeatedly. */
export function createWarner(log?: (error: CorruptionError) => void): (error: CorruptionError) => void {
  const messages = new Set<string>()
  return (error) => {
    if (messages.size >= maxWarnings || messages.has(error.message)) return
    messages.add(error.message)
    log?.(error)
    warnOfFailure(error)
  }
}
