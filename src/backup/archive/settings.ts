/**
 * Checks the option `archive`, the source of a restore and encryption keys, without loading the code that uses them.
 *
 * Invariants:
 * 1. No error repeats an encryption key.
 * 2. While the process has a variable for a key, nothing is written in clear unless `encryptionKey` is false.
 */

import type { ArchiveAccess, ArchiveOptions, EncryptionOptions, RestoreSource } from '../../base/archive-types.js'
import { isBytes } from '../../base/bytes.js'
import { InvalidArgumentError } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import { enclosingPaths, realPathOf, refuseReservedPath } from '../../base/owned-paths.js'
import { formatDateMs, parseDateMs } from '../../base/runtime.js'
import { isUrl } from '../../base/urls.js'
import { s3SettingsOf } from '../../objects/s3-settings.js'

export const defaultRetentionMs = 7 * 86_400_000
export const defaultIntervalMs = 5000
/** An idle store writes a point this often, which shows that it is alive and that the destination works. */
export const idleIntervalMs = 60_000
/** A point may be this much later than its interval, as after a takeover. Any more is a gap. */
export const maxDelayMs = 5000
/** A longer time without a point means that the store was not being archived. */
export const maxSilenceMs = 2 * idleIntervalMs
const minRetentionMs = 1000
const minIntervalMs = 100
const keyBytes = 32

/** The name of a timeline, which begins with its cluster's id. */
export const timelinePattern = /^[0-9a-f]{16}-[0-9a-f]{8}$/

/** `location` is the data directory. Throws InvalidArgumentError. */
export function checkArchiveOptions(options: ArchiveOptions, location: string): void {
  const { to, retentionMs = defaultRetentionMs, intervalMs = defaultIntervalMs } = options
  checkAccess(to, options)
  if (!(retentionMs >= minRetentionMs))
    throw new InvalidArgumentError(`Expected \`retentionMs\` to be at least ${minRetentionMs} ms, got ${retentionMs}`)
  if (!(intervalMs >= minIntervalMs && intervalMs <= idleIntervalMs))
    throw new InvalidArgumentError(
      `Expected \`intervalMs\` to be between ${minIntervalMs} and ${idleIntervalMs}, got ${intervalMs}`,
    )
  keysToWrite(options)
  if (isUrl(to)) return
  if (to.split(/[/\\]/).includes('~'))
    throw new InvalidArgumentError(`Only a shell expands the "~" in ${to}: give the full path of the archive`)
  if ([...enclosingPaths(to)].includes(realPathOf(location)))
    throw new InvalidArgumentError(`The archive ${to} would be lost with the data directory: choose a path outside it`)
  refuseReservedPath(to)
}

/** Throws InvalidArgumentError. */
export function checkRestoreSource(source: RestoreSource): void {
  checkAccess(source.from, source)
  timeOf(source)
}

function checkAccess(location: string, access: ArchiveAccess): void {
  if (location === '' || location.includes('\0'))
    throw new InvalidArgumentError(`Expected a path or an s3:// URL, got ${JSON.stringify(location)}`)
  if (isUrl(location)) s3SettingsOf(location, access.s3)
  else if (access.s3 !== undefined)
    throw new InvalidArgumentError(`\`s3\` has no effect on the path ${location}: write s3://BUCKET/NAME, or remove it`)
  keysOf(access)
}

/** Returns the name of a variable that is meant to hold a key, even if it is empty or not the right name. */
export const keyVariableIn = (environment: NodeJS.ProcessEnv): string | undefined =>
  Object.keys(environment).find((name) => /^QUORATE_ARCHIVE_(?:ENCRYPTION_)?KEY/.test(name))

/** Like `keysOf`, for a writer. Throws InvalidArgumentError if it would ignore a key in the environment. */
export function keysToWrite(options: EncryptionOptions): Uint8Array[] {
  const variable = options.encryptionKey === undefined ? keyVariableIn(process.env) : undefined
  if (variable === undefined) return keysOf(options)
  throw new InvalidArgumentError(
    `${variable} is set, but this call does not read it: pass the key in \`encryptionKey\`, or \`encryptionKey: false\` to write unencrypted data`,
  )
}

/** Returns no keys if there is no encryption. */
export function keysOf({ encryptionKey }: EncryptionOptions): Uint8Array[] {
  if (encryptionKey === undefined || encryptionKey === false) return []
  const keys = [encryptionKey].flat().flatMap(decodeKeys)
  if (keys.length > 0 && keys.every(({ length }) => length === keyBytes)) return keys
  throw new InvalidArgumentError(
    `Expected \`encryptionKey\` to be ${keyBytes} random bytes, in hexadecimal or base64: create it with "openssl rand -hex ${keyBytes}"`,
  )
}

/** Bytes of another length may be the content of a key file. */
function decodeKeys(keys: unknown): Uint8Array[] {
  if (isBytes(keys) && keys.length === keyBytes) return [Buffer.from(keys)]
  const text = isBytes(keys) || typeof keys === 'string' ? Buffer.from(keys).toString() : ''
  return text
    .trim()
    .split(/[\s,]+/)
    .map(decodeKey)
}

function decodeKey(text: string): Uint8Array {
  if (/^[\da-f]{64}$/i.test(text)) return Buffer.from(text, 'hex')
  return Buffer.from(/^[\w+/-]{43}=?$/.test(text) ? text : '', 'base64')
}

/** Returns `at` in milliseconds since the Unix epoch, or Infinity for the latest point. */
export function timeOf({ at }: RestoreSource): number {
  if (at === undefined) return Number.POSITIVE_INFINITY
  const timeMs = new Date(typeof at === 'string' ? parseTime(at.trim().toUpperCase()) : at).getTime()
  if (!Number.isNaN(timeMs)) return timeMs
  throw new InvalidArgumentError(
    `Expected \`at\` to be a time with its zone, such as 2026-12-31T09:41:00Z or 2026-12-31T10:41:00+01:00, got ${describe(at)}`,
  )
}

function parseTime(text: string): number {
  const [, day, time, hours = '+00', minutes = '00'] =
    /^(\d{4}-\d\d-\d\d)[T ](\d\d:\d\d(?::\d\d(?:\.\d+)?)?) ?(?:Z|UTC|([+-]\d\d)(?::?(\d\d))?)$/.exec(text) ?? []
  const dayMs = parseDateMs(day ?? '')
  // The parser takes 30 February for a day in March.
  if (Number.isNaN(dayMs) || !formatDateMs(dayMs).startsWith(day!)) return Number.NaN
  return parseDateMs(`${day}T${time}${hours}:${minutes}`)
}
