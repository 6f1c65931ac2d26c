/**
 * Sets the corrupt databases of a node's data directory aside, so that empty ones can take their place. The files move
 * into a subdirectory, because the data directory may be a mount point. A database that is on a file system of its own
 * gets such a subdirectory for itself.
 *
 * The plan is first written to the file `setting-aside`, which is the commit point. When all files have moved, that
 * file is renamed to `rejoining` if the plan names a new identity, and is otherwise deleted. `rejoining` is deleted
 * when the new databases hold the identity.
 *
 * Invariants:
 * 1. No database is opened while `setting-aside` exists. Every open first completes the move.
 * 2. After the commit point the directory never looks new, so `bootstrap` cannot create a cluster in it.
 * 3. Each step is idempotent, and is durable before the next one starts.
 */
import { existsSync } from 'node:fs'
import { readdir, readFile, rename, rm, writeFile } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { CorruptionError } from '../../base/errors.js'
import { syncPath } from '../../base/files.js'
import { ballastName } from '../../base/owned-paths.js'
import { formatDateMs, parseDateMs } from '../../base/runtime.js'
import { createPrivateDirectory } from '../storage/leveldb/directories.js'
import type { Identity } from '../storage/metadata/identity.js'

/** The old data of a node that was set aside, so that the node could rejoin its cluster. */
export interface SetAsideData {
  /** The directory that holds the old data. It can be deleted at any time. */
  readonly path: string
  /** The message of the error that the data caused. */
  readonly reason: string
  /** When the data was set aside, in milliseconds since the Unix epoch. */
  readonly atMs: number
}

/** The identity and the encoded cluster map with which a node joins its cluster again. */
export interface Rejoin {
  readonly identity: Identity
  readonly map: Uint8Array
}

interface Plan {
  /** The name of the subdirectory that receives the files. */
  readonly name: string
  readonly databases: readonly string[]
  readonly reason: string
  /** The map is in base64. */
  readonly rejoin?: { readonly identity: Identity; readonly map: string }
}

const movingFile = 'setting-aside'
const rejoiningFile = 'rejoining'
const reasonFile = 'reason.txt'
const allDatabases = ['log', 'state']
const replacedStateName = 'state.corrupt'
/** `corrupt-` and a time in UTC, without the colons that Windows forbids. */
const setAsideName = /^corrupt-(\d{4}-\d\d-\d\dT\d\d)-(\d\d)-(\d\d\.\d{3}Z)$/

/** Sets both databases aside, and returns their new directory. The caller must own the data directory. */
export async function setAllAside(location: string, { identity, map }: Rejoin, reason: string, atMs: number) {
  const name = `corrupt-${formatDateMs(atMs).replaceAll(':', '-')}`
  const rejoin = { identity, map: Buffer.from(map).toString('base64') }
  await carryOut(location, { name, databases: allDatabases, reason, rejoin })
  return join(location, name)
}

/** Sets the closed state database aside, in place of a state that was set aside earlier. */
export async function setStateAside(location: string): Promise<void> {
  await removeReplacedState(location)
  await carryOut(location, { name: replacedStateName, databases: ['state'], reason: 'The state was corrupt' })
}

export async function removeReplacedState(location: string): Promise<void> {
  for (const parent of [join(location, 'state'), location])
    await rm(join(parent, replacedStateName), { recursive: true, force: true })
}

async function carryOut(location: string, plan: Plan): Promise<void> {
  const temporary = join(location, `${movingFile}.tmp`)
  await writeFile(temporary, JSON.stringify(plan))
  await syncPath(temporary)
  await rename(temporary, join(location, movingFile))
  await syncPath(location)
  await finishSettingAside(location)
}

/** Completes a move that has passed the commit point, if there is one. */
export async function finishSettingAside(location: string): Promise<void> {
  const path = join(location, movingFile)
  const plan = await readPlan(path)
  if (plan === undefined) return
  const target = join(location, plan.name)
  createPrivateDirectory(target)
  for (const name of plan.databases) await moveDatabase(join(location, name), join(target, name), plan.name)
  // The reason is only informative, and a full disk must not leave the move unfinished.
  await writeFile(join(target, reasonFile), `${plan.reason}\n`).catch(() => {})
  await syncPath(target)
  await syncPath(location)
  await (plan.rejoin === undefined ? rm(path) : rename(path, join(location, rejoiningFile)))
  await syncPath(location)
}

async function moveDatabase(directory: string, preferredTarget: string, name: string): Promise<void> {
  if (!existsSync(directory)) return
  const moveTo = async (target: string) => {
    createPrivateDirectory(target)
    for (const entry of await readdir(directory))
      if (!setAsideName.test(entry) && ![replacedStateName, ballastName, 'lost+found'].includes(entry))
        await rename(join(directory, entry), join(target, entry))
    for (const changed of [target, dirname(target), directory]) await syncPath(changed)
  }
  await moveTo(preferredTarget).catch((error: NodeJS.ErrnoException) => {
    if (error.code !== 'EXDEV') throw error
    return moveTo(join(directory, name))
  })
}

/** If the databases were set aside for a rejoin that has not been stored yet, calls `store` with it. */
export async function finishRejoin(location: string, store: (rejoin: Rejoin) => Promise<void>): Promise<void> {
  const path = join(location, rejoiningFile)
  const rejoin = (await readPlan(path))?.rejoin
  if (rejoin === undefined) return
  await store({ identity: rejoin.identity, map: Buffer.from(rejoin.map, 'base64') })
  await rm(path)
  await syncPath(location)
}

async function readPlan(path: string): Promise<Plan | undefined> {
  if (!existsSync(path)) return undefined
  const text = await readFile(path, 'utf8')
  try {
    return JSON.parse(text) as Plan
  } catch (cause) {
    throw new CorruptionError(`${path} is corrupt`, 'CORRUPTION', { cause })
  }
}

/** Lists the data that `setAllAside` has moved and that still exists, oldest first. */
export async function listSetAside(location: string): Promise<SetAsideData[]> {
  const found = new Map<string, SetAsideData>()
  for (const parent of [location, ...allDatabases.map((name) => join(location, name))])
    for (const name of existsSync(parent) ? await readdir(parent) : []) {
      if (!setAsideName.test(name) || found.has(name)) continue
      const path = join(parent, name)
      const reason = (await readFile(join(path, reasonFile), 'utf8').catch(() => 'unknown')).trim()
      found.set(name, { path, reason, atMs: parseDateMs(name.replace(setAsideName, '$1:$2:$3')) })
    }
  return [...found.values()].sort((one, other) => one.atMs - other.atMs)
}
