/**
 * Salvages what is readable of a local store into an ordinary backup, or only checks the store.
 *
 * Invariants:
 * 1. The directory is never changed, and LevelDB never opens it.
 * 2. Every finding is delivered before the backup's end block is written.
 * 3. Entries and findings are produced in short slices, and the next slice waits for their consumers.
 */

import { Writable } from 'node:stream'
import { Writer } from '../../base/codec.js'
import { messageOf, QuorateError } from '../../base/errors.js'
import { checkOptions, noOptions } from '../../base/options/options.js'
import { systemRuntime } from '../../base/runtime.js'
import { signalOf, unlessAborted } from '../../base/signals.js'
import { yieldTick } from '../../base/waiting.js'
import { DamagedDatabase } from '../../engine/storage/leveldb/corruption/damaged-database.js'
import { verifyFiles } from '../../engine/storage/leveldb/corruption/verify-files.js'
import { isIndexKey, recordPrefixLength, valuePrefix } from '../../engine/storage/state/state-layout.js'
import { isIntact } from '../../engine/storage/state/stored-record.js'
import { type SavedEntry, writeSavedEntry } from '../../protocol/entries/saved-entry.js'
import type { TransferRecord } from '../../snapshot/messages.js'
import { type BackupOptions, type BackupProgress, checkDestination, writeBackup } from '../backup.js'
import { backupShapes } from '../option-shapes.js'
import { DamagedState } from './damaged-state.js'
import { Findings, type SalvageFinding } from './findings.js'
import { KeySalvage } from './key-salvage.js'
import { lockSource } from './source-directory.js'

export type { SalvageFinding } from './findings.js'

/** Options of `salvageLocal`. */
export interface SalvageOptions extends BackupOptions {
  /** Called for each finding. A promise that it returns is awaited. If it fails, the call rejects with that error. */
  readonly onFinding?: ((finding: SalvageFinding) => unknown) | undefined
}

/** Options of `checkLocal`. */
export type CheckLocalOptions = Omit<SalvageOptions, 'encryptionKey'>

/** The totals of a salvage: the entries and bytes of the backup, and the number of findings of each kind. */
export interface SalvageSummary extends BackupProgress {
  /** Whether the backup has the newest version of every key: there is no finding other than `damage`. */
  readonly isComplete: boolean
  /** The number of findings of each kind. */
  readonly findings: Readonly<Record<SalvageFinding['kind'], number>>
}

const sliceBytes = 256 * 1024
const sliceSteps = 2048
/** Marks the record that carries the revision (group-backup.ts). The keys of entries do not matter here. */
const revisionKey = new Uint8Array(recordPrefixLength)
const entryKey = new Uint8Array(0)

/** Implements the public function of this name (node/offline.ts). */
export async function salvageLocal(
  location: string,
  writable: Writable,
  options: SalvageOptions = noOptions,
): Promise<SalvageSummary> {
  const checked = checkOptions(backupShapes.salvage, options)
  checkDestination(writable)
  return salvage(location, writable, checked, false)
}

/** Implements the public function of this name (node/offline.ts). */
export async function checkLocal(location: string, options: CheckLocalOptions = noOptions): Promise<SalvageSummary> {
  const discard = new Writable({ write: (_chunk, _encoding, done) => done() })
  return salvage(location, discard, { ...checkOptions(backupShapes.checkLocal, options), encryptionKey: false }, true)
}

async function salvage(
  location: string,
  writable: Writable,
  options: SalvageOptions,
  isThorough: boolean,
): Promise<SalvageSummary> {
  const { signal, release } = signalOf(options, systemRuntime, `The ${isThorough ? 'check' : 'salvage'} did not finish`)
  const findings = new Findings()
  const pause = async () => {
    for (const finding of findings.pending.splice(0))
      await unlessAborted(Promise.resolve(options.onFinding?.(finding)), signal)
    await yieldTick(systemRuntime)
    signal.throwIfAborted()
  }
  let source: ReturnType<typeof lockSource> | undefined
  try {
    signal.throwIfAborted()
    source = lockSource(location)
    const context = {
      isIntact,
      onDamage: (clause: string) => findings.damage(clause),
      onDisorder: (cause: string) => findings.range({}, cause),
    }
    const state = new DamagedState(await DamagedDatabase.open(source.database, context, pause), location, findings)
    const keys = new KeySalvage(state, findings)
    const { database } = source
    const slices = (async function* (): AsyncGenerator<TransferRecord[], void> {
      yield* slicesOf(keys.entries(), pause)
      if (isThorough) {
        yield* slicesOf(checkInternalRecords(state), pause)
        // Only LevelDB itself reads the filters and the footers.
        for (const { file, reason } of findings.counts.damage > 0 ? [] : await verifyFiles(database, pause))
          findings.damage(`the file ${file} is corrupt: ${reason}`)
      }
      await pause()
      yield [[revisionKey, new Writer(8).varint(keys.revision).finish()]]
    })()
    const part = { next: async () => (await slices.next()).value ?? null, close: () => {} }
    const head = {
      clusterId: state.id,
      shards: state.shards,
      stoppedAtMs: keys.stoppedAtMs,
      openBackupParts: async () => [part],
    }
    const progress = await writeBackup(writable, head, { ...options, signal, timeoutMs: undefined }, systemRuntime)
    const { lost, doubtful, range } = findings.counts
    return { ...progress, isComplete: lost + doubtful + range === 0, findings: findings.counts }
  } catch (cause) {
    const { syscall, path } = Object(cause) as NodeJS.ErrnoException
    if (syscall === undefined || !(source === undefined || path?.startsWith(source.database))) throw cause
    throw new QuorateError('OPEN_FAILED', `${location} cannot be read: ${messageOf(cause)}`, false, { cause })
  } finally {
    source?.release()
    release()
  }
}

async function* slicesOf(
  steps: Iterable<SavedEntry | null>,
  pause: () => Promise<void>,
): AsyncGenerator<TransferRecord[], void> {
  let slice: TransferRecord[] = []
  let [bytes, count] = [0, 0]
  for (const entry of steps) {
    if (entry !== null) {
      const writer = new Writer(entry.key.length + entry.value.length + 32)
      writeSavedEntry(writer, entry)
      bytes += writer.length
      slice.push([entryKey, writer.view()])
    }
    if (++count < sliceSteps && bytes < sliceBytes) continue
    await pause()
    yield slice
    slice = []
    ;[bytes, count] = [0, 0]
  }
  yield slice
}

/** Verifies the records that a salvage does not need: deduplication records, leases, the expiry index and history. */
function* checkInternalRecords(state: DamagedState): Generator<null> {
  const cursor = state.cursor('', valuePrefix)
  for (let key = cursor.nextKey; key !== undefined; key = cursor.nextKey) {
    if (cursor.take(key).isCorrupt && !isIndexKey(key)) state.reportCorrupt(key)
    yield null
  }
}
