/**
 * Inspects the data directory of one survivor of a lost quorum, or turns it into a new cluster (survivors/in-place.ts).
 * Both run offline, and only at an operator's request, never after a timeout.
 */

import { existsSync, lstatSync } from 'node:fs'
import { join, resolve } from 'node:path'
import type { MemberId, NodeId } from '../base/node-id.js'
import { takeOptions } from '../base/options/options.js'
import { type Runtime, systemRuntime } from '../base/runtime.js'
import { DataDirectory, localDatabaseName } from '../engine/directory/data-directory.js'
import { openDirectory } from '../engine/directory/directory.js'
import { directoryKinds } from '../engine/migrations/upgrade.js'
import type { OnUpgrade } from '../engine/migrations/upgrade-progress.js'
import type { OpenDatabase } from '../engine/storage/leveldb/database.js'
import { clusterShapes } from './option-shapes.js'
import { recoverInPlace } from './survivors/in-place.js'
import { examineSurvivor, lastTermOf, noClusterData, type Survivor } from './survivors/survivor.js'

/** The options of `inspectFolder`. */
export interface FolderOptions {
  /** The node's data directory. No process may have it open. */
  readonly location: string
  /** Reports progress if a directory in an older format has to be upgraded first, as in `openNode`. */
  readonly onUpgrade?: OnUpgrade | undefined
  /** @internal Replaces the function that opens a LevelDB database, for the simulators and tests. */
  readonly openDatabase?: OpenDatabase | undefined
  /** The source of time, timers and randomness, for simulations. Default: the system's. */
  readonly runtime?: Runtime | undefined
}

/**
 * What a data directory holds of one group. Of two nodes, the one with the higher `lastTerm` is more up to date; if the
 * terms are equal, the one with the higher `lastIndex` is.
 */
export interface FolderGroup {
  /** The id of the group. */
  readonly group: number
  /** The Raft term of the last entry in the group's log. */
  readonly lastTerm: number
  /** The index of the last entry in the group's log. */
  readonly lastIndex: number
  /** The voters of the group, according to this directory. */
  readonly voters: readonly MemberId[]
}

/** The contents of a node's data directory, as `inspectFolder` reports them. */
export interface FolderInspection {
  /** The id of the node that the directory belongs to. */
  readonly nodeId: NodeId
  /** The id of the cluster that the directory belonged to when it was inspected. */
  readonly clusterId: string
  /** The groups that have a usable replica in this directory. */
  readonly groups: readonly FolderGroup[]
  /** The groups of the cluster that have no replica, or only a corrupt one, in this directory. */
  readonly missing: readonly number[]
}

/** The options of `recoverFromQuorumLoss`. */
export interface RecoveryOptions extends FolderOptions {
  /**
   * Allows the recovery even if this directory lacks some groups, or a shard that was moving. They start empty, and
   * their data is lost. Default: false, which makes the recovery fail before it changes anything.
   */
  readonly acceptLostGroups?: boolean | undefined
}

/** The result of `recoverFromQuorumLoss`: what the directory held before the recovery, and the new cluster id. */
export interface Recovery extends FolderInspection {
  /** The id of the new cluster. */
  readonly newClusterId: string
  /** Whether the new cluster may have only some writes of a transaction. If so, check the application's data. */
  readonly mayHavePartialTransactions: boolean
}

/** Implements the public function of this name (node/offline.ts). */
export async function inspectFolder(options: FolderOptions): Promise<FolderInspection> {
  return withDirectory(takeOptions(clusterShapes.directory, options), async (directory, runtime) =>
    inspectionOf(await examineSurvivor(directory, runtime)),
  )
}

/** Implements the public function of this name (node/offline.ts). */
export async function recoverFromQuorumLoss(options: RecoveryOptions): Promise<Recovery> {
  const { acceptLostGroups = false, ...directoryOptions } = takeOptions(clusterShapes.recovery, options)
  return withDirectory(directoryOptions, async (directory, runtime) => {
    const survivor = await examineSurvivor(directory, runtime)
    const inspection = inspectionOf(survivor)
    const { missing } = inspection
    return { ...inspection, ...(await recoverInPlace(survivor, { directory, runtime, missing, acceptLostGroups })) }
  })
}

async function withDirectory<Result>(
  options: FolderOptions,
  run: (directory: DataDirectory, runtime: Runtime) => Promise<Result>,
): Promise<Result> {
  const { location, openDatabase, runtime = systemRuntime, onUpgrade } = options
  // Creating empty databases here would mark the directory as a node's, and `openLocal` would then refuse it.
  if (
    openDatabase === undefined &&
    !['log', 'state', localDatabaseName].some((name) => existsSync(join(location, name)))
  ) {
    // Opening reports an invalid path or another kind of directory, but it would also create a missing one.
    const empty = isMissing(location) ? null : await openDirectory({ location, kind: directoryKinds.node })
    await empty?.close()
    throw noClusterData(empty?.location ?? resolve(location))
  }
  const directory = await DataDirectory.open(location, openDatabase, 8 * 1024 * 1024, onUpgrade)
  try {
    return await run(directory, runtime)
  } finally {
    await directory.close()
  }
}

/** Whether nothing exists at a path. A path that is invalid or cannot be examined does not count as missing. */
function isMissing(location: string): boolean {
  try {
    lstatSync(location)
    return false
  } catch (error) {
    return location !== '' && (error as NodeJS.ErrnoException).code === 'ENOENT'
  }
}

function inspectionOf({ identity: { nodeId, clusterId }, map, replicas }: Survivor): FolderInspection {
  const groups = replicas.map(({ record: { group }, loaded }): FolderGroup => {
    const { voters } = loaded.configurations.at(-1)!.configuration
    return { group, lastTerm: lastTermOf(loaded), lastIndex: loaded.lastIndex, voters }
  })
  const present = new Set(groups.map(({ group }) => group))
  return { nodeId, clusterId, groups, missing: map.groups.map(({ id }) => id).filter((id) => !present.has(id)) }
}
