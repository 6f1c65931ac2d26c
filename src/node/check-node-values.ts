/** Checks the values of the options that only `openNode` has, with the invariant of check-values.ts. */

import { checkArchiveOptions } from '../backup/archive/settings.js'
import { checkRestoreFrom } from '../backup/restore-from.js'
import { InvalidArgumentError } from '../base/errors.js'
import { checkEntryOptions, checkListed, isAlone, mayCreateCluster } from '../cluster/bootstrap/startup.js'
import { minCheckIntervalMs } from '../cluster/check/background-checks.js'
import { makeClusterMap } from '../shard/map/initial-map.js'
import { checkAddress, checkZone } from '../shard/map/map-checks.js'
import { checkCommon, checkDirectoryOptions, checkPermissionModel, checkTasks, isNew } from './check-values.js'
import { checkInitialized } from './first-start.js'
import type { MemberOptions, NodeOptions } from './options.js'

const minDeadAfterMs = 1000

/** Throws InvalidArgumentError, or RefusedError `NO_DATA` if a new member has no way into a cluster. */
export function checkNodeValues(options: NodeOptions): void {
  const { role = 'member', requestTimeoutMs, attemptTimeoutMs, openTimeoutMs, tuning, seeds = [] } = options
  if (role !== 'member' && role !== 'client')
    throw new InvalidArgumentError(`Expected \`role\` to be 'member' or 'client', got '${role}'`)
  checkCommon(options, { requestTimeoutMs, attemptTimeoutMs, openTimeoutMs })
  if (options.clusterId !== undefined && !/^[0-9a-f]{16}$/.test(options.clusterId))
    throw new InvalidArgumentError(
      `Expected \`clusterId\` to be 16 lowercase hexadecimal digits, as in the cluster's status, got ${JSON.stringify(options.clusterId)}`,
    )
  for (const seed of seeds) checkAddress(seed)
  if (options.role === 'client') return
  for (const name of ['maxInflightBytes', 'maxAppendBytes', 'maxUncommittedBytes'] as const)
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
  checkPlacement(options)
  checkTasks(options)
  checkDirectoryOptions(options)
  if (options.archive !== undefined) checkArchiveOptions(options.archive, options.location)
  // `bootstrap` has no effect on a directory with data, so it is not judged there.
  if (isNew(options)) checkFirstStart(options)
  checkPermissionModel(options)
}

function checkPlacement({ zone, deadAfterMs = minDeadAfterMs }: MemberOptions): void {
  if (zone !== undefined) checkZone(zone)
  if (!(deadAfterMs >= minDeadAfterMs))
    throw new InvalidArgumentError(
      `Expected \`deadAfterMs\` to be at least ${minDeadAfterMs}, or Infinity ("off" in a flag or variable) to wait forever, got ${deadAfterMs}`,
    )
}

/** Makes the checks of `planStartup` for an empty directory, before that directory is created. */
function checkFirstStart({ location, id, clusterId, seeds = [], ...options }: MemberOptions): void {
  const bootstrap = options.bootstrap === true ? {} : options.bootstrap || undefined
  // A node that bootstraps alone knows its address only once it listens.
  const map = bootstrap && makeClusterMap({ ...bootstrap, nodes: bootstrap.nodes ?? [{ id: 'any', address: 'any' }] })
  const listed = bootstrap?.nodes && map
  checkEntryOptions({ location, id, clusterId, bootstrap, seeds }, listed)
  if (listed !== undefined) checkListed(id!, listed)
  if (!mayCreateCluster({ bootstrap, seeds, clusterId })) return
  if (bootstrap?.restoreFrom !== undefined) checkRestoreFrom(bootstrap.restoreFrom)
  if (isAlone(bootstrap)) checkInitialized(location, { ...options, location })
}
