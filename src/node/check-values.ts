/**
 * Checks the values of the options of `openNode` and `openLocal`, whose names and types have been checked already.
 *
 * Invariant: options that the components would reject later are rejected here, before a directory is created, a port is
 * opened or a cluster is bootstrapped. That includes NaN, which `Number` returns for an unset environment variable, and
 * which would disable a limit.
 */
import { readdirSync } from 'node:fs'
import { InvalidArgumentError, RefusedError } from '../base/errors.js'
import { limitsOf } from '../engine/kv/limits.js'
import { resolveOptions } from '../lock/options.js'
import { checkTaskOptions } from '../mapreduce/runner-options.js'
import { checkTimeout } from '../shard/client/operations.js'
import type { BootstrapOptions } from '../shard/map/cluster-map.js'
import { makeClusterMap } from '../shard/map/initial-map.js'
import { checkAddress } from '../shard/map/map-checks.js'
import type { LocalOptions, MemberOptions, NodeOptions } from './options.js'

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
  checkTaskOptions(options)
  // `bootstrap` has no effect on a directory with data, so it is not judged there.
  if (isNew(options)) checkFirstStart(options)
}

/** Throws InvalidArgumentError. */
export function checkLocalValues(options: LocalOptions): void {
  const { requestTimeoutMs, cacheBytes, recordCacheBytes } = options
  checkCommon(options, { requestTimeoutMs, cacheBytes, recordCacheBytes })
  checkTaskOptions(options)
}

function checkCommon({ limits, locks = {} }: NodeOptions | LocalOptions, amounts: Record<string, number | undefined>) {
  for (const [name, value] of Object.entries(amounts)) checkTimeout(name, value ?? 0)
  limitsOf(limits)
  resolveOptions(locks)
}

/** Whether the data directory is certain to have no data. Any doubt is left to the code that opens it. */
function isNew({ location, openDatabase }: MemberOptions): boolean {
  if (openDatabase !== undefined || location === '') return false
  try {
    return readdirSync(location).length === 0
  } catch (error) {
    return (error as NodeJS.ErrnoException).code === 'ENOENT'
  }
}

/** The checks of `planStartup` for an empty directory, which it can make only after the directory is created. */
function checkFirstStart({ location, id, bootstrap = false, seeds = [] }: MemberOptions): void {
  if (bootstrap === false) {
    if (seeds.length > 0) return
    throw new RefusedError(
      'NO_DATA',
      `${location} holds no data: pass \`bootstrap\` to create a cluster, or \`seeds\` to join one`,
    )
  }
  const { nodes, ...layout } = bootstrap === true ? ({} as BootstrapOptions) : bootstrap
  makeClusterMap({ ...layout, nodes: nodes ?? [{ id: 'any', address: 'any' }] })
  if (seeds.length > 0)
    throw new InvalidArgumentError(
      'Expected either `bootstrap` or `seeds` for an empty data directory, got both: a node either creates a cluster or joins one',
    )
  if (nodes !== undefined && id === undefined)
    throw new InvalidArgumentError('Expected `id` to be set to the id of one of the bootstrap nodes')
  if (nodes?.every((node) => node.id !== id))
    throw new InvalidArgumentError(
      `Node ${id} is not among the bootstrap nodes: add it to \`bootstrap.nodes\`, or join through \`seeds\``,
    )
}
