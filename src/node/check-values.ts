/**
 * Checks the values of the options of `openNode` and `openLocal`, whose names and types have been checked already.
 *
 * Invariant: options that the components would reject later are rejected here, before a directory is created, a port is
 * opened or a cluster is bootstrapped. That includes NaN, which `Number` returns for an unset environment variable, and
 * which would disable a limit.
 */
import { readdirSync } from 'node:fs'
import { checkBackupFile } from '../backup/restore.js'
import { InvalidArgumentError } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import { checkEntryOptions, checkListed } from '../cluster/bootstrap/startup.js'
import { minCheckIntervalMs } from '../cluster/check/background-checks.js'
import { limitsOf } from '../engine/kv/limits.js'
import { resolveOptions } from '../lock/options.js'
import { checkTaskOptions } from '../mapreduce/runner-options.js'
import { checkTimeout } from '../shard/client/operations.js'
import { makeClusterMap } from '../shard/map/initial-map.js'
import { checkAddress } from '../shard/map/map-checks.js'
import type { DataOptions, LocalOptions, MemberOptions, NodeOptions } from './options.js'

/** Throws InvalidArgumentError, or RefusedError `NO_DATA` if a new member has no way into a cluster. */
export function checkNodeValues(options: NodeOptions): void {
  const { role = 'member', requestTimeoutMs, attemptTimeoutMs, openTimeoutMs, tuning, seeds = [] } = options
  if (role !== 'member' && role !== 'client')
    throw new InvalidArgumentError(`Expected \`role\` to be 'member' or 'client', got '${role}'`)
  checkCommon(options, { requestTimeoutMs, attemptTimeoutMs, openTimeoutMs, ...tuning })
  if ((tuning?.historyKeepMs ?? 1) < 1)
    throw new InvalidArgumentError(
      `Expected \`historyKeepMs\` to be at least 1, got ${tuning?.historyKeepMs}: watches are served from the history`,
    )
  for (const seed of seeds) checkAddress(seed)
  if (options.role === 'client') return
  for (const name of ['maxInflightBytes', 'maxAppendBytes', 'maxUncommittedBytes', 'snapshotBytesPerSecond'] as const)
    if (tuning?.[name] === 0) throw new InvalidArgumentError(`Expected \`${name}\` to be greater than 0, got 0`)
  if (options.rejoinIfCorrupt && options.openDatabase !== undefined)
    throw new InvalidArgumentError(
      '`rejoinIfCorrupt` moves the files of LevelDB, so it cannot be used with `openDatabase`',
    )
  const { checkIntervalMs = minCheckIntervalMs } = options
  if (!(checkIntervalMs >= minCheckIntervalMs))
    throw new InvalidArgumentError(
      `Expected \`checkIntervalMs\` to be at least ${minCheckIntervalMs}, or Infinity for no background checks, got ${checkIntervalMs}`,
    )
  checkTasks(options)
  // `bootstrap` has no effect on a directory with data, so it is not judged there.
  if (isNew(options)) checkFirstStart(options)
}

/** Throws InvalidArgumentError. */
export function checkLocalValues(options: LocalOptions): void {
  const { requestTimeoutMs, cacheBytes, recordCacheBytes } = options
  checkCommon(options, { requestTimeoutMs, cacheBytes, recordCacheBytes })
  checkTasks(options)
  if (options.restoreFrom !== undefined && isNew(options)) checkBackupFile(options.restoreFrom)
}

function checkCommon({ limits, locks = {} }: NodeOptions | LocalOptions, amounts: Record<string, number | undefined>) {
  for (const [name, value] of Object.entries(amounts)) checkTimeout(name, value ?? 0)
  limitsOf(limits)
  resolveOptions(locks)
}

function checkTasks(options: DataOptions): void {
  checkTaskOptions(options)
  const { temporaryFolder } = options
  if (temporaryFolder !== undefined && /^(?:ENOTDIR|ENAMETOOLONG)$/.test(stateOf(temporaryFolder)))
    throw new InvalidArgumentError(
      `Expected \`temporaryFolder\` to be the path of a directory, got ${describe(temporaryFolder)}`,
    )
}

/** Whether the data directory is certain to have no data. Any doubt is left to the code that opens it. */
function isNew({ location, openDatabase }: MemberOptions | LocalOptions): boolean {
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

/** Makes the checks of `planStartup` for an empty directory, before that directory is created. */
function checkFirstStart({ location, id, seeds = [], ...options }: MemberOptions): void {
  const bootstrap = options.bootstrap === true ? {} : options.bootstrap || undefined
  // A node that bootstraps alone knows its address only once it listens.
  const map = bootstrap && makeClusterMap({ ...bootstrap, nodes: bootstrap.nodes ?? [{ id: 'any', address: 'any' }] })
  const listed = bootstrap?.nodes && map
  checkEntryOptions({ location, id, bootstrap, seeds }, listed)
  if (listed !== undefined) checkListed(id!, listed)
  if (bootstrap?.restoreFrom !== undefined) checkBackupFile(bootstrap.restoreFrom)
}
