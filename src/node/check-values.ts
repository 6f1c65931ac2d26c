/**
 * Checks the values of the options of `openNode` and `openLocal`, whose names and types have been checked already.
 *
 * Invariant: options that the components would reject later are rejected here, before a directory is created, a port is
 * opened or a cluster is bootstrapped. That includes NaN, which `Number` returns for an unset environment variable, and
 * which would disable a limit.
 */
import { fsyncSync, readdirSync } from 'node:fs'
import { checkArchiveOptions } from '../backup/archive/settings.js'
import { checkRestoreFrom } from '../backup/restore-from.js'
import { InvalidArgumentError, QuorateError } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import { checkTimeout } from '../base/options/options.js'
import { checkJobStorage } from '../base/urls.js'
import { warnOnce } from '../base/warn-once.js'
import { resolveOptions } from '../lock/options.js'
import { checkTaskOptions } from '../mapreduce/runner-options.js'
import { limitsOf } from '../protocol/limits.js'
import type { DataOptions, LocalOptions, MemberOptions, NodeOptions } from './options.js'

/** Throws InvalidArgumentError. */
export function checkLocalValues(options: LocalOptions): void {
  checkCommon(options, { requestTimeoutMs: options.requestTimeoutMs })
  checkTasks(options)
  checkDirectoryOptions(options)
  if (options.archive !== undefined) checkArchiveOptions(options.archive, options.location)
  if (options.restoreFrom !== undefined && isNew(options)) checkRestoreFrom(options.restoreFrom)
}

export function checkCommon(
  { limits, locks = {}, jobStorage, tuning }: NodeOptions | LocalOptions,
  amounts: Record<string, number | undefined>,
) {
  if (!((tuning?.snapshotBytesPerSecond ?? 1) > 0))
    throw new InvalidArgumentError(
      `Expected \`snapshotBytesPerSecond\` to be above 0, got ${tuning?.snapshotBytesPerSecond}: for no limit, pass Infinity`,
    )
  for (const [name, value] of [...Object.entries(amounts), ...Object.entries(tuning ?? {})])
    checkTimeout(name, (value as number | undefined) ?? 0)
  if ((tuning?.historyKeepMs ?? 1) < 1)
    throw new InvalidArgumentError(
      `Expected \`historyKeepMs\` to be at least 1, got ${tuning?.historyKeepMs}: watches are served from the history`,
    )
  limitsOf(limits)
  resolveOptions(locks)
  checkJobStorage(jobStorage)
}

export function checkDirectoryOptions({ diskReserve, directoryTimeoutMs = 0, longDowntime }: DataOptions): void {
  checkTimeout('directoryTimeoutMs', directoryTimeoutMs)
  if (longDowntime !== undefined && longDowntime !== 'count' && longDowntime !== 'ignore')
    throw new InvalidArgumentError(
      `Expected \`longDowntime\` to be "count" or "ignore", got ${JSON.stringify(longDowntime)}`,
    )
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

/** Describes each job whose module does not exist. Throws InvalidArgumentError if an option of tasks is invalid. */
export function findMissingJobs(options: DataOptions): string[] {
  checkTaskOptions(options)
  // A loader such as tsx finds `job.ts` by the name `job.js`, or `job`.
  const exists = (href: string) =>
    [href, href.replace(/\.([cm]?)js$/, '.$1ts'), `${href}.ts`].some((each) => stateOf(new URL(each)) !== 'ENOENT')
  return Object.entries(options.jobs ?? {})
    .filter(([, { href }]) => href.startsWith('file:') && !exists(href))
    .map(
      ([name, { href }]) => `The module of the job "${name}" does not exist at ${href}: deploy it as a file of its own`,
    )
}

export function checkTasks(options: DataOptions): void {
  // A program may still be about to write the module.
  for (const missing of findMissingJobs(options)) warnOnce('QUORATE_JOB_MODULE', missing)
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
function stateOf(directory: string | URL): string {
  try {
    return readdirSync(directory).length === 0 ? 'empty' : 'used'
  } catch (error) {
    return `${(error as NodeJS.ErrnoException).code}`
  }
}

const unusedDescriptor = 2 ** 31 - 1

/**
 * Throws QuorateError `OPEN_FAILED` if the permission model of Node.js disables `fsync`, without which no data
 * directory may open. It tries the call, because `--permission-audit` only reports it.
 */
export function checkPermissionModel({ openDatabase }: { openDatabase?: unknown }): void {
  if (process.permission === undefined || openDatabase !== undefined) return
  try {
    fsyncSync(unusedDescriptor)
  } catch (cause) {
    if ((cause as NodeJS.ErrnoException).code !== 'ERR_ACCESS_DENIED') return
    const message =
      'A data directory cannot be opened under the permission model of Node.js, which disables fsync. Start Node.js without --permission, or make this process a client'
    throw new QuorateError('OPEN_FAILED', message, false, { cause })
  }
}
