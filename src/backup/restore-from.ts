/**
 * Checks the option `restoreFrom`, compares it with the setting that filled a directory, and names its backup in errors.
 *
 * Invariants:
 * 1. A URL is never taken for a path.
 * 2. A recorded setting contains no key and no credentials.
 */
import { readdirSync, statSync } from 'node:fs'
import { resolve } from 'node:path'
import type { RestoreSource } from '../base/archive-types.js'
import { CorruptionError, InvalidArgumentError, messageOf, QuorateError, RefusedError } from '../base/errors.js'
import { formatDateMs } from '../base/runtime.js'
import { isUrl } from '../base/urls.js'
import { checkRestoreSource, timelinePattern, timeOf } from './archive/settings.js'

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

/** The setting of a directory that was filled from a stream, or by other members. */
export const noSetting = Buffer.from('{}')

/** Encodes what a setting selects, as a data directory records it. */
export function encodeSetting(input: string | RestoreSource): Buffer {
  const source = toSource(input)
  const { from, at, cluster, keepExpired } = source
  const time = at === undefined ? undefined : formatDateMs(timeOf(source))
  const setting = { from: isUrl(from) ? from : resolve(from), at: time, cluster, keepExpired: keepExpired || undefined }
  return Buffer.from(JSON.stringify(setting))
}

/** A directory that a restore has filled, or begun to fill. */
export interface RestoredDirectory {
  readonly location: string
  /** The id of the backup, in hexadecimal. */
  readonly backupId: string
  /** Undefined if 0.4.0 or an earlier release has restored it. */
  readonly setting: Uint8Array | undefined
}

/**
 * Rejects with RefusedError `NOT_EMPTY` unless `restoreFrom` selects what the directory has. The backup is read, with
 * `identify`, only if the setting has changed. Resolves to the setting that the directory should record, if it has.
 */
export async function checkSameRestore(
  input: string | RestoreSource,
  { location, backupId, setting }: RestoredDirectory,
  identify: (input: string | RestoreSource) => Promise<string>,
): Promise<Uint8Array | undefined> {
  const given = encodeSetting(input)
  if (setting === undefined) return given
  if (given.equals(setting)) return undefined
  const recorded: Partial<RestoreSource> = JSON.parse(Buffer.from(setting).toString())
  const refuse = (cause?: unknown) => {
    const earlier = recorded.from === undefined ? '' : ` with ${JSON.stringify(recorded)}`
    const text = `${location} has been restored${earlier}, but \`restoreFrom\` now asks for ${given}. To restore that, use a new, empty data directory. To keep the present data, remove \`restoreFrom\``
    throw new RefusedError('NOT_EMPTY', text, { cause })
  }
  const keepsOthers = recorded.from !== undefined && !recorded.keepExpired !== !toSource(input).keepExpired
  return keepsOthers || (await identify(input).catch(refuse)) !== backupId ? refuse() : given
}

/** Names the restore point and its line, to follow the name of a source. It is empty for a single backup. */
export function describePoint({
  pointAtMs,
  timelines = [],
}: {
  readonly pointAtMs?: number
  readonly timelines?: readonly string[]
}): string {
  if (pointAtMs === undefined) return ''
  const [own, parent, ...earlier] = timelines.toReversed()
  const line =
    parent === undefined ? '' : `, which continues ${parent}${earlier.length > 0 ? ` and ${earlier.length} more` : ''}`
  return ` (timeline ${own}${line}) as of ${formatDateMs(pointAtMs)}`
}

function unreadable(path: string, cause: unknown): InvalidArgumentError {
  const message = `The backup ${path} in \`restoreFrom\` cannot be read: ${messageOf(cause)}`
  return new InvalidArgumentError(message, 'INVALID_ARGUMENT', { cause })
}
