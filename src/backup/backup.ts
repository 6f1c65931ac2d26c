/**
 * Writes a backup: all keys of a store, as they were at one moment, into one stream.
 *
 * Invariants:
 * 1. The first byte is written when the moment is known, the last block when all is there.
 * 2. The next portion is fetched when the writable has taken the one before it.
 */
import type { Writable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { Reader } from '../base/codec.js'
import { UnavailableError } from '../base/errors.js'
import type { Runtime } from '../base/runtime.js'
import { linkSignals } from '../base/signals.js'
import { backupIdBytes } from '../engine/kv/codec/restore-entry.js'
import type { SnapshotRecord } from '../snapshot/messages.js'
import { BackupEncoder, type BackupHead } from './format.js'
import { isRevision } from './group-snapshot.js'

/** How far a backup or a restore has come. */
export interface BackupProgress {
  readonly entries: number
  /** Of the file. */
  readonly bytes: number
}

/** Options of a backup or a restore. */
export interface BackupOptions {
  /** Aborts the call, which rejects with the signal's reason. The writable of a backup is destroyed. */
  readonly signal?: AbortSignal | undefined
  /** Aborts the call after this many milliseconds, with UnavailableError `TIMEOUT`. Default: no timeout. */
  readonly timeoutMs?: number | undefined
  /** Told after each portion. What it throws ends the call. */
  readonly onProgress?: ((progress: BackupProgress) => void) | undefined
}

/** A part of a moment, to be read once. */
export interface MomentPart {
  /** The next records of a `GroupMoment`; null after the last. */
  next(signal: AbortSignal): Promise<readonly SnapshotRecord[] | null>
  close(): void
}

/** A store that can tell one moment of itself. */
export interface BackupSource extends Omit<BackupHead, 'id'> {
  takeMoment(signal: AbortSignal): Promise<readonly MomentPart[]>
}

/** Resolves to what was written, when the writable has ended. A writable that fails, or is destroyed, ends it. */
export async function writeBackup(
  writable: Writable,
  source: BackupSource,
  options: BackupOptions,
  runtime: Runtime,
): Promise<BackupProgress> {
  const { timeoutMs } = options
  const reason = () => new UnavailableError(`The backup did not finish within ${timeoutMs} ms`, 'TIMEOUT')
  const { signal, release } = linkSignals([options.signal], { runtime, timeoutMs, reason })
  const done = { entries: 0, bytes: 0 }
  try {
    await pipeline(blocksOf(source, signal, runtime, done, options.onProgress), writable, { signal })
    return done
  } catch (error) {
    signal.throwIfAborted()
    throw error
  } finally {
    release()
  }
}

async function* blocksOf(
  source: BackupSource,
  signal: AbortSignal,
  runtime: Runtime,
  done: { entries: number; bytes: number },
  onProgress: BackupOptions['onProgress'],
): AsyncGenerator<Uint8Array, void> {
  const counted = (block: Uint8Array, entries: number) => {
    done.entries += entries
    done.bytes += block.length
    onProgress?.({ ...done })
    return block
  }
  const parts = await source.takeMoment(signal)
  try {
    const encoder = new BackupEncoder()
    const { clusterId, shards } = source
    yield counted(encoder.head({ id: runtime.randomBytes(backupIdBytes), clusterId, shards }), 0)
    let revision = 0
    // In turns: no node has to keep its part for longer than another one.
    for (let left = [...parts]; left.length > 0; ) {
      for (const part of left) {
        const records = await part.next(signal)
        if (records === null) {
          left = left.filter((other) => other !== part)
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
    yield counted(encoder.end({ entries: done.entries, revision }), 0)
  } finally {
    for (const part of parts) part.close()
  }
}
