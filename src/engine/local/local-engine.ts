/**
 * LocalEngine: the storage half of a store without replication: one LevelDB, opened and checked, and the replica over
 * it.
 *
 * Invariants:
 * 1. Every write is synced.
 * 2. A folder is opened by what it was made for: one that a node of a cluster has made is refused, and the other way
 *    round (data-directory.ts).
 * 3. The number of shards is the folder's own, for good: it decides where every key lies.
 */
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { Reader, Writer } from '../../base/codec.js'
import { CorruptionError, RefusedError, storageFailure } from '../../base/errors.js'
import type { Runtime } from '../../base/runtime.js'
import { KvMachine } from '../machine/kv-machine.js'
import { decodeRecord } from '../machine/records/records.js'
import type { ReplicaSource } from '../service/served-replica.js'
import { localFolder } from '../storage/directory/data-directory.js'
import { copiesFolder, type Folder, openFolder } from '../storage/directory/directory.js'
import { identityKey, localKind, localVersion, localVersions } from '../storage/directory/format-version.js'
import { folderKinds, type OnUpgrade } from '../storage/directory/upgrade.js'
import type { Database, OpenDatabase } from '../storage/leveldb/database.js'
import { decodeLink, FlushChain, isLink } from '../storage/state/flush-chain.js'
import { captureState } from '../storage/state/state-capture.js'
import { type CopyUse, StateCopies } from '../storage/state/state-checkpoints.js'
import { StateStore } from '../storage/state/state-store.js'
import { LocalReplica } from './local-replica.js'

/** The group that owns all shards. */
export const localGroup = 1

const defaultShards = 64
const idBytes = 8
/** As much as a client may have under way: watches that listen are told all of a burst. */
const historyBytes = 64 * 1024 * 1024

/** What a folder is, for good. */
export interface LocalIdentity {
  readonly shards: number
  /** Tells it from other folders: a cursor of one means nothing in another. */
  readonly id: string
}

export interface LocalEngineOptions {
  readonly location: string
  /** The caller's own, for simulations. */
  readonly openDatabase: OpenDatabase | undefined
  readonly onUpgrade?: OnUpgrade | undefined
  readonly runtime: Runtime
  /** For a new folder. Undefined: 64, or what the folder has. */
  readonly shards: number | undefined
  readonly cacheBytes: number
  readonly recordCacheBytes: number
  /** A write failed: what is on the disk is unknown from now on, and nothing is served any more. */
  readonly onFailure: (error: unknown) => void
}

export class LocalEngine implements ReplicaSource {
  readonly #options: LocalEngineOptions
  readonly #folder: Folder
  readonly #database: Database
  readonly #store: StateStore
  readonly #chain: FlushChain
  readonly #copies: StateCopies
  readonly #replica: LocalReplica
  #identity: LocalIdentity = { shards: 0, id: '' }

  static async open(options: LocalEngineOptions): Promise<LocalEngine> {
    const folder = await openFolder({ ...options, kind: folderKinds.local })
    const { location, openDatabase } = folder
    let database: Database
    try {
      if (existsSync(join(location, 'log')) || existsSync(join(location, 'state')))
        throw new RefusedError('WRONG_FOLDER', `${location} belongs to a node of a cluster`)
      database = await openDatabase(join(location, localFolder), {
        cacheBytes: options.cacheBytes,
        writeBufferBytes: 16 * 1024 * 1024,
      })
    } catch (error) {
      await folder.close()
      throw error
    }
    const engine = new LocalEngine(options, folder, database)
    try {
      await engine.#open()
      return engine
    } catch (error) {
      await engine.close().catch(() => {})
      throw error
    }
  }

  private constructor(options: LocalEngineOptions, folder: Folder, database: Database) {
    const { runtime, recordCacheBytes } = options
    this.#options = options
    this.#folder = folder
    this.#database = database
    const onFailure = (error: unknown) => {
      // Callers are told why before the replica gives up on them.
      options.onFailure(error)
      this.#replica.stop()
    }
    this.#store = new StateStore({
      database,
      runtime,
      group: localGroup,
      decode: (key, bytes) => (isLink(key) ? decodeLink() : decodeRecord(key, bytes)),
      cacheBytes: () => recordCacheBytes,
      // The replica flushes after each turn: these are never reached.
      flushBytes: Number.POSITIVE_INFINITY,
      flushAfterMs: 60_000,
      owner: {
        durableIndex: Number.POSITIVE_INFINITY,
        heldBackBytes: 0,
        beforeFlush: () => {
          this.#replica.machine.saveShards()
          this.#chain.extend()
        },
        onFlushed: () => this.#replica.flushed(),
        onFailure,
      },
    })
    this.#chain = new FlushChain(this.#store)
    const locationOf = (copy: number) => join(folder.location, copiesFolder, String(copy))
    this.#copies = new StateCopies({ database, locationOf, runtime })
    // Each turn is a flush: long blocks would be written again and again.
    const machine = new KvMachine(this.#store, { historyBytes, historyJoinBytes: 1024 })
    this.#replica = new LocalReplica({ group: localGroup, store: this.#store, machine, runtime, onFailure })
  }

  /** Where the folder really is, whatever it was called. */
  get location(): string {
    return this.#folder.location
  }

  get identity(): LocalIdentity {
    return this.#identity
  }

  async #open(): Promise<void> {
    const { location } = this
    const { shards: wanted } = this.#options
    const found = readIdentity(location, this.#database)
    await this.#store.open()
    await this.#chain.verify()
    if (found === undefined && this.#store.appliedIndex > 0)
      throw new CorruptionError(`${location} has lost its identity`)
    if (found !== undefined && wanted !== undefined && wanted !== found.shards)
      throw new RefusedError('WRONG_FOLDER', `${location} has ${found.shards} shards, not ${wanted}`)
    this.#identity = found ?? {
      shards: wanted ?? defaultShards,
      id: Buffer.from(this.#options.runtime.randomBytes(idBytes)).toString('hex'),
    }
    if (found === undefined) await this.#claim()
  }

  async #claim(): Promise<void> {
    const batch = this.#database.batch()
    const { shards, id } = this.#identity
    batch.put(
      identityKey,
      new Writer(16).u8(localKind).u8(localVersion).varint(shards).raw(Buffer.from(id, 'hex')).finish(),
    )
    try {
      await batch.write({ sync: true })
    } catch (error) {
      throw storageFailure(this.location, error)
    }
  }

  get replicas(): readonly LocalReplica[] {
    return [this.#replica]
  }

  replica(group: number): LocalReplica | undefined {
    return group === localGroup ? this.#replica : undefined
  }

  /** A copy of the database with all that was answered before. */
  copy(): Promise<CopyUse> {
    const { appliedIndex } = this.#store
    return this.#copies.use((copy) => captureState(copy, localGroup).index >= appliedIndex)
  }

  /** Writes what is applied, and closes the database. */
  async close(): Promise<void> {
    this.#replica.stop()
    try {
      await this.#copies.close()
      await this.#store.close()
    } finally {
      await this.#database.close().finally(() => this.#folder.close())
    }
  }
}

/** Undefined in a new folder. */
function readIdentity(location: string, database: Database): LocalIdentity | undefined {
  const bytes = database.getSync(identityKey)
  if (bytes === undefined) return undefined
  const reader = new Reader(bytes)
  const kind = reader.u8()
  if (kind !== localKind) throw new RefusedError('WRONG_FOLDER', `${location} belongs to a node of a cluster`)
  const version = reader.u8()
  if (!localVersions.includes(version))
    throw new CorruptionError(`${location} was written by another version of quorate (version ${version})`)
  const identity = { shards: reader.varint(), id: Buffer.from(reader.raw(idBytes)).toString('hex') }
  reader.end()
  return identity
}
