/**
 * Checks the values of the options of `openNode` and `openLocal`, whose names and types have been checked already.
 *
 * Invariant: options that the components would reject later are rejected here, before a directory is created, a port is
 * opened or a cluster is bootstrapped. That includes NaN, which `Number` returns for an unset environment variable, and
 * which would disable a limit.
 */

import { readdirSync } from 'node:fs'
import { checkArchiveOptions } from '../backup/archive/settings.js'
import { checkRestoreFrom } from '../backup/restore-from.js'
import { InvalidArgumentError } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import { checkTimeout } from '../base/options/options.js'
import { checkJobStorage } from '../base/urls.js'
import { limitsOf } from '../kv/limits.js'
import { resolveOptions } from '../lock/options.js'
import { checkTaskOptions } from '../mapreduce/runner-options.js'
import type { DataOptions, LocalOptions, MemberOptions, NodeOptions } from './options.js'

/** Throws InvalidArgumentError. */
export function checkLocalValues(options: LocalOptions): void {
  const { requestTimeoutMs, cacheBytes, recordCacheBytes } = options
  checkCommon(options, { requestTimeoutMs, cacheBytes, recordCacheBytes })
  checkTasks(options)
  checkDiskReserve(options)
  if (options.archive !== undefined) checkArchiveOptions(options.archive, options.location)
  if (options.restoreFrom !== undefined && isNew(options)) checkRestoreFrom(options.restoreFrom)
}

export function checkCommon(
  { limits, locks = {}, jobStorage }: NodeOptions | LocalOptions,
  amounts: Record<string, number | undefined>,
) {
  for (const [name, value] of Object.entries(amounts)) checkTimeout(name, value ?? 0)
  limitsOf(limits)
  resolveOptions(locks)
  checkJobStorage(jobStorage)
}

export function checkDiskReserve({ diskReserve }: DataOptions): void {
  if (typeof diskReserve !== 'object') return
  const { fraction, maxBytes } = diskReserve
  const invalid = (name: string, range: string, value: number) =>
    new InvalidArgumentError(
      `Expected \`diskReserve.${name}\` to be ${range}, got ${value}; \`diskReserve: false\` turns the reserve off`,
    )
  if (fraction !== undefined && !(fraction > 0 && fraction <= 0.5))
    throw invalid('fraction', 'above 0 and at most 0.5', fraction)
  if (maxBytes !== undefined && !(maxBytes >= 1)) throw invalid('maxBytes', 'at least 1', maxBytes)
}

export function checkTasks(options: DataOptions): void {
  checkTaskOptions(options)
  const { temporaryFolder } = options
  if (temporaryFolder !== undefined && /^(?:ENOTDIR|ENAMETOOLONG)$/.test(stateOf(temporaryFolder)))
    throw new InvalidArgumentError(
      `Expected \`temporaryFolder\` to be the path of a directory, got ${describe(temporaryFolder)}`,
    )
}

/** Whether the data directory is certain to have no data. Any doubt is left to the code that opens it. */
export function isNew({ location, openDatabase }: MemberOptions | LocalOptions): boolean {
  return openDatabase === undefined && location !== '' && /^(?:empty|ENOENT)$/.test(stateOf(location))
}

/** Returns `empty`, `used`, or the code of the error with which the directory cannot be listed. */
function stateOf(directory: string): string {
  try {
    return readdirSync(directory).length === 0 ? 'empty' : 'used'
  } catch (error) {
    return `${(error as NodeJS.ErrnoException).code}`
  }
}
