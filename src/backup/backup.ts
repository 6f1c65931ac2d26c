/**
 * Writes a backup: all keys of a store at one point in time, as one stream.
 *
 * Invariants:
 * 1. The first byte is written only after the point in time is established, and the end block only after all entries.
 * 2. The next chunk is fetched only when the writable has accepted the previous one (backpressure).
 * 3. A store that has a key, or whose archive has one, is backed up in clear only if the call says so.
 */

import type { Writable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import type { EncryptionOptions } from '../base/archive-types.js'
import { inBackground } from '../base/background.js'
import { Reader } from '../base/codec.js'
import { InvalidArgumentError, RefusedError, UnavailableError } from '../base/errors.js'
import { onDemand } from '../base/on-demand.js'
import { withoutUndefined } from '../base/options/options.js'
import type { Runtime } from '../base/runtime.js'
import { signalOf, unlessAborted } from '../base/signals.js'
import type { StoreClock } from '../base/store-clock.js'
import { recordPrefixLength } from '../engine/storage/state/state-layout.js'
import { backupIdBytes } from '../protocol/entries/restore-entry.js'
import type { TransferRecord } from '../snapshot/messages.js'
import { keysToWrite } from './archive/settings.js'
import { BackupEncoder, type BackupHead } from './format.js'
import type { RestoreInput } from './input.js'

const loadEncryption = onDemand(() => import('./encrypted-backup.js'))

/** The progress of a backup or a restore: the number of entries processed so far, and their size. */
export interface BackupProgress {
  /** The number of keys that have been written or read. */
  readonly entries: number
  /** The bytes of the backup file that have been written or read. */
  readonly bytes: number
  /** The id of the backup's key, as `quorate key-id` prints it. Absent unless the backup is an encrypted file. */
  readonly keyId?: string
}

/** Options of a backup or a restore. */
export interface BackupOptions extends EncryptionOptions {
  /** Aborts the call, which rejects with the signal's reason. The writable of a backup is destroyed. */
  readonly signal?: AbortSignal | undefined
  /** Aborts the call after this many milliseconds, with UnavailableError `TIMEOUT`. Default: no timeout. */
  readonly timeoutMs?: number | undefined
  /** Called after each chunk. If it throws, the call rejects with that error. */
  readonly onProgress?: ((progress: BackupProgress) => void) | undefined
}

/** One group's part of a point-in-time backup. It can be read once. */
export interface BackupPart {
  /** Resolves to the next records of a `GroupBackup`, or to null after the last one. */
  next(signal: AbortSignal): Promise<readonly TransferRecord[] | null>
  close(): void
}

/**
 * Returns the key with which a store is configured. It is called only by a backup that has no key of its own.
 *
 * @internal
 */
export type ReadKey = () => EncryptionOptions['encryptionKey'] | undefined

/**
 * What `open` takes from its environment for the calls `backup` and `restore` of a store.
 *
 * @internal
 */
export interface BackupEnvironment {
  readonly readKey: ReadKey
  /** Adds the `AWS_*` variables to an input on S3. */
  completeInput(input: RestoreInput): RestoreInput
}

/**
 * What a store knows about its encryption.
 *
 * @internal
 */
export interface StoreEncryption {
  readonly readKey: ReadKey | undefined
  /** Reads the archive record (archive/tenure.ts), which shows the key of another member, or of an earlier run. */
  readRecord(signal: AbortSignal): Promise<Uint8Array | undefined>
}

/**
 * A store that can be backed up at one point in time.
 *
 * @internal
 */
export interface BackupSource extends Omit<BackupHead, 'id' | 'takenAtMs'> {
  readonly encryption?: StoreEncryption | undefined
  /** Default: the runtime's wall clock. */
  readonly clock?: StoreClock
  /** For a store that is not running: when its time stopped, or null if that is unknown. Default: the current time. */
  readonly stoppedAtMs?: number | null
  openBackupParts(signal: AbortSignal): Promise<readonly BackupPart[]>
}

/** Throws InvalidArgumentError unless a backup can be written to this value. */
export function checkDestination(writable: Writable): void {
  // `pipeline` also accepts a web stream, and a function that consumes the chunks.
  const { write, getWriter } = Object(writable) as { write?: unknown; getWriter?: unknown }
  if (![writable, write, getWriter].some((each) => typeof each === 'function'))
    throw new InvalidArgumentError(
      'Expected the destination of a backup to be a writable stream, such as createWriteStream(path)',
    )
}

/**
 * Writes a backup, and resolves to the totals once the writable has finished. Rejects if the writable fails or is
 * destroyed.
 *
 * @internal
 */
export async function writeBackup(
  writable: Writable,
  source: BackupSource,
  options: BackupOptions,
  runtime: Runtime,
): Promise<BackupProgress> {
  checkDestination(writable)
  using limited = signalOf(options, runtime, 'The backup did not finish')
  const { signal } = limited
  const progress = { entries: 0, bytes: 0 }
  try {
    await pipeline(blocksOf(source, signal, runtime, progress, options), writable, { signal })
    return progress
  } catch (error) {
    signal.throwIfAborted()
    throw error
  }
}

/** Resolves to no keys for a backup in clear. */
async function chooseKeys({ encryptionKey }: BackupOptions, store: StoreEncryption | undefined, signal: AbortSignal) {
  const keys = keysToWrite(
    withoutUndefined({ encryptionKey: encryptionKey === undefined ? store?.readKey?.() : encryptionKey }),
  )
  if (keys.length > 0 || encryptionKey === false) return keys
  const record = await store?.readRecord(signal)
  const keyId = record && JSON.parse(Buffer.from(record).toString()).progress.keyId
  if (!keyId) return keys
  throw new RefusedError(
    'WRONG_KEY',
    `The store's archive is encrypted with the key ${keyId}, but this backup has no key: give one in \`encryptionKey\`, or pass \`encryptionKey: false\``,
  )
}

async function* blocksOf(
  source: BackupSource,
  signal: AbortSignal,
  runtime: Runtime,
  progress: { entries: number; bytes: number; keyId?: string },
  options: BackupOptions,
): AsyncGenerator<Uint8Array, void> {
  const { onProgress } = options
  const keys = await chooseKeys(options, source.encryption, signal)
  const encryptor = keys.length === 0 ? undefined : (await loadEncryption()).encryptorOf(keys)
  if (encryptor) progress.keyId = encryptor.keyId
  const counted = async (clear: Uint8Array, entries: number) => {
    const block = encryptor ? await encryptor.encrypt(clear) : clear
    progress.entries += entries
    progress.bytes += block.length
    inBackground(Promise.resolve(onProgress?.({ ...progress })))
    return block
  }
  const clock: StoreClock = source.clock ?? runtime
  if (clock.settling !== undefined) await unlessAborted(clock.settling, signal)
  const parts = await source.openBackupParts(signal)
  try {
    const encoder = new BackupEncoder()
    const { clusterId, shards, stoppedAtMs = clock.wallClockMs() } = source
    const takenAtMs = stoppedAtMs ?? undefined
    yield counted(encoder.head({ id: runtime.randomBytes(backupIdBytes), clusterId, shards, takenAtMs }), 0)
    let revision = 0
    // Read the parts round-robin, so that no node has to hold its part much longer than the others.
    for (let unfinished = [...parts]; unfinished.length > 0;) {
      for (const part of unfinished) {
        const records = await part.next(signal)
        if (records === null) {
          unfinished = unfinished.filter((other) => other !== part)
          continue
        }
        const entries: Uint8Array[] = []
        for (const [key, value] of records) {
          if (isRevision(key)) revision = Math.max(revision, new Reader(value).varint())
          else entries.push(value)
        }
        if (entries.length > 0) yield counted(encoder.entries(entries), entries.length)
      }
    }
    yield counted(encoder.end({ entries: progress.entries, revision }), 0)
  } finally {
    for (const part of parts) part.close()
  }
}

/** Refuses a backup during a restore: the partial contents of the store must not be mistaken for a complete backup. */
export class RestoreInProgressError extends UnavailableError {
  constructor() {
    super('The store is being restored and has only part of its keys; finish the restore before taking a backup')
  }
}

/** Whether the record with this key is a shard's revision rather than an entry. */
export function isRevision(key: Uint8Array): boolean {
  return key.length === recordPrefixLength
}
