/**
 * Checks the option `restoreFrom`, and names its backup in errors.
 *
 * Invariant: a URL is never taken for a path.
 */
import { readdirSync, statSync } from 'node:fs'
import type { RestoreSource } from '../base/archive-types.js'
import { CorruptionError, InvalidArgumentError, messageOf, QuorateError } from '../base/errors.js'
import { isUrl } from '../base/urls.js'
import { checkRestoreSource, timelinePattern } from './archive/settings.js'

export const toSource = (input: string | RestoreSource): RestoreSource =>
  typeof input === 'string' ? { from: input } : input

/** Throws InvalidArgumentError unless `restoreFrom` names something that a restart can read again. */
export function checkRestoreFrom(input: string | RestoreSource): void {
  const source = toSource(input)
  const { from } = source
  if (isUrl(from) || typeof input !== 'string') checkRestoreSource(source)
  if (isUrl(from)) return
  try {
    const stats = statSync(from)
    const isArchive = stats.isDirectory() && readdirSync(from).some((name) => timelinePattern.test(name))
    if (!stats.isFile() && !isArchive) throw new Error('it is not a regular file, nor the destination of an archive')
  } catch (cause) {
    throw unreadable(from, cause)
  }
}

/** Checks `restoreFrom`, calls `read`, and names the backup in the errors that concern it. */
export async function withRestoreFrom<Result>(input: string | RestoreSource, read: () => Promise<Result>) {
  checkRestoreFrom(input)
  const { from } = toSource(input)
  try {
    return await read()
  } catch (cause) {
    if (!(cause instanceof QuorateError)) throw unreadable(from, cause)
    if (cause.code === 'BAD_BACKUP') throw new CorruptionError(`${from}: ${cause.message}`, cause.code, { cause })
    throw cause
  }
}

function unreadable(path: string, cause: unknown): InvalidArgumentError {
  const message = `The backup ${path} in \`restoreFrom\` cannot be read: ${messageOf(cause)}`
  return new InvalidArgumentError(message, 'INVALID_ARGUMENT', { cause })
}
