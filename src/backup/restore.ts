/**
 * Verifies a backup, and restores it into a new store.
 *
 * Invariants:
 * 1. The whole file is verified before the store is modified, so it is read twice.
 * 2. The store serves no requests until it has all keys. An interrupted restore must be repeated with the same file.
 * 3. Versions, revisions and values are preserved, and a key with a TTL gets the time that remained at the backup. Keys
 *    that were attached to a lease are omitted, because the lease has no holder any more.
 * 4. The shards' revisions continue far above those in the backup, so revisions that the old store issued after the
 *    backup (above all, fencing tokens) are never issued again.
 * 5. A group keeps its shards from the beginning to the end of its restore. No group ends its restore before all groups
 *    have all their keys.
 */
import { createReadStream } from 'node:fs'
import { Readable } from 'node:stream'
import { RefusedError, UnavailableError } from '../base/errors.js'
import { pause } from '../base/pacer.js'
import type { Runtime } from '../base/runtime.js'
import { linkSignals, whenAborted } from '../base/signals.js'
import {
  encodeRestoreEntry,
  RestoreAction,
  type RestoreStep,
  type ShardEntry,
} from '../engine/kv/codec/restore-entry.js'
import { shardOf } from '../engine/kv/sharding.js'
import { RestoreOutcome } from '../engine/machine/restoration.js'
import type { BackupOptions, BackupProgress } from './backup.js'
import { type BackupBlock, type BackupEnd, type BackupHead, readBackup } from './format.js'

/**
 * The path of a backup file, or a function that opens a stream of it. The function must return a new stream on every
 * call, because a restore reads the backup twice.
 */
export type BackupInput = string | (() => AsyncIterable<Uint8Array>)

/** The totals of a complete backup. */
export interface BackupSummary extends BackupProgress {
  /** The id of the cluster or local store that was backed up. */
  readonly clusterId: string
}

/** A store into which a backup can be restored. */
export interface RestoreTarget {
  /** Resolves to all shards, keyed by the group that currently owns them. */
  shardsByGroup(signal: AbortSignal): Promise<ReadonlyMap<number, readonly number[]>>
  /** Proposes a restore entry. `isDone` says whether the group accepted it, and `version` is a `RestoreOutcome`. */
  propose(
    group: number,
    entry: Uint8Array,
    signal: AbortSignal,
  ): Promise<{ readonly isDone: boolean; readonly version: number }>
}

interface VerifiedBackup {
  readonly head: BackupHead
  readonly end: BackupEnd
  readonly bytes: number
}

/** The approximate size of one restore entry in a group's log. */
const stepBytes = 256 * 1024
/** This exceeds the number of writes that a shard receives between a backup and the loss of its store. */
const revisionGap = 2 ** 32
/** How long a shard may be between two groups when a restore begins, and how often its owner is polled. */
const moveTimeoutMs = 60_000
const movePollMs = 50

/**
 * Reads a whole backup, verifies its checksums, and resolves to its totals. Rejects with CorruptionError `BAD_BACKUP`
 * if it is corrupt or incomplete, and with RefusedError `WRONG_PROTOCOL` if a later release wrote it.
 *
 * @example
 * const { entries } = await verifyBackup('./backup')
 */
export async function verifyBackup(input: BackupInput): Promise<BackupSummary> {
  const { head, end, bytes } = await verify(input, new AbortController().signal)
  return { clusterId: head.clusterId, entries: end.entries, bytes }
}

export async function restoreBackup(
  input: BackupInput,
  target: RestoreTarget,
  options: BackupOptions,
  runtime: Runtime,
): Promise<BackupSummary> {
  const { timeoutMs } = options
  const reason = () => new UnavailableError(`The backup was not restored within ${timeoutMs} ms`, 'TIMEOUT')
  const { signal, release } = linkSignals([options.signal], { runtime, timeoutMs, reason })
  try {
    const { head, end, bytes } = await verify(input, signal)
    const loader = new RestoreLoader(target, head.id, signal)
    await loader.begin(runtime)
    const progress = { entries: 0, bytes: 0 }
    for await (const block of blocksOf(input, signal, progress)) {
      if (block.kind === 'head' && Buffer.compare(block.head.id, head.id) !== 0)
        throw new UnavailableError('The backup was replaced by another one while it was being read')
      if (block.kind !== 'entries') continue
      for (const entry of block.entries) await loader.put(entry)
      progress.entries += block.entries.length
      options.onProgress?.({ ...progress })
    }
    await loader.end(end.revision + revisionGap)
    return { clusterId: head.clusterId, entries: end.entries, bytes }
  } finally {
    release()
  }
}

async function verify(input: BackupInput, signal: AbortSignal): Promise<VerifiedBackup> {
  const progress = { bytes: 0 }
  let head: BackupHead | undefined
  let end: BackupEnd | undefined
  for await (const block of blocksOf(input, signal, progress)) {
    if (block.kind === 'head') head = { ...block.head, id: Uint8Array.from(block.head.id) }
    else if (block.kind === 'end') end = block.end
  }
  return { head: head!, end: end!, bytes: progress.bytes }
}

async function* blocksOf(
  input: BackupInput,
  signal: AbortSignal,
  progress: { bytes: number },
): AsyncGenerator<BackupBlock, void> {
  signal.throwIfAborted()
  const stream: AsyncIterable<Uint8Array> = typeof input === 'string' ? createReadStream(input) : input()
  const pieces = (async function* () {
    yield* stream
  })()
  // A stalled download must not delay the abort.
  let interrupt = (_reason: unknown) => {}
  const stopListening = whenAborted(signal, () => interrupt(signal.reason))
  const next = async () => {
    signal.throwIfAborted()
    const piece = await new Promise<IteratorResult<Uint8Array>>((resolve, reject) => {
      interrupt = reject
      pieces.next().then(resolve, reject)
    })
    if (!piece.done) progress.bytes += piece.value.length
    return piece
  }
  try {
    yield* readBackup({ [Symbol.asyncIterator]: () => ({ next }) })
  } finally {
    stopListening()
    if (stream instanceof Readable) stream.destroy()
    pieces.return().catch(() => {})
  }
}

/** Loads entries, in batches, into the groups that now own their shards. */
class RestoreLoader {
  readonly #target: RestoreTarget
  readonly #id: Uint8Array
  readonly #signal: AbortSignal
  readonly #waiting = new Map<number, { entries: ShardEntry[]; bytes: number }>()
  #shardsByGroup: ReadonlyMap<number, readonly number[]> = new Map()
  /** The group that owns each shard. */
  readonly #groups = new Map<number, number>()
  /** Whether an earlier restore loaded all keys and was interrupted while it sent `end` to the groups. */
  #isLoaded = false

  constructor(target: RestoreTarget, id: Uint8Array, signal: AbortSignal) {
    this.#target = target
    this.#id = id
    this.#signal = signal
  }

  #propose(group: number, step: RestoreStep) {
    return this.#target.propose(group, encodeRestoreEntry(this.#id, step), this.#signal)
  }

  #proposeToAll(action: typeof RestoreAction.begin | typeof RestoreAction.end, revision: number) {
    return Promise.all(
      [...this.#shardsByGroup].map(([group, shards]) => this.#propose(group, { action, revision, shards })),
    )
  }

  /** Sends `begin` to all groups, and repeats it until every group owns the shards that the map assigns to it. */
  async #beginAll(runtime: Runtime) {
    const endMs = runtime.nowMs() + moveTimeoutMs
    for (;;) {
      this.#shardsByGroup = await this.#target.shardsByGroup(this.#signal)
      const responses = await this.#proposeToAll(RestoreAction.begin, 0)
      if (responses.every(({ version }) => version !== RestoreOutcome.moved)) return responses
      if (runtime.nowMs() >= endMs)
        throw new UnavailableError(
          `A shard is still between two groups after ${moveTimeoutMs} ms; run the restore again when the move has finished`,
          'TIMEOUT',
        )
      await pause(runtime, movePollMs, this.#signal)
    }
  }

  async begin(runtime: Runtime): Promise<void> {
    const responses = await this.#beginAll(runtime)
    for (const [group, shards] of this.#shardsByGroup) for (const shard of shards) this.#groups.set(shard, group)
    this.#isLoaded = responses.some(({ version }) => version === RestoreOutcome.alreadyRestored)
    const begun = responses.filter(({ isDone, version }) => isDone && version === RestoreOutcome.normal)
    // A group that has ended its restore may have moved shards to a group that knows nothing about the backup.
    if (this.#isLoaded ? begun.length > 0 : begun.length === responses.length) return
    // Cancel the restore, so that the groups that were empty serve requests again.
    await this.#proposeToAll(RestoreAction.end, 0)
    throw new RefusedError(
      'NOT_EMPTY',
      'The store has keys already, or has had some; restore into a new store, or into one where a restore of the same backup was interrupted',
    )
  }

  async put(entry: ShardEntry['entry']): Promise<void> {
    if (entry.expiry === 'lease' || this.#isLoaded) return
    const shard = shardOf(entry.key, this.#groups.size)
    const group = this.#groups.get(shard)!
    const waiting = this.#waiting.get(group) ?? { entries: [], bytes: 0 }
    this.#waiting.set(group, waiting)
    waiting.entries.push({ shard, entry })
    waiting.bytes += entry.key.length + entry.value.length
    if (waiting.bytes >= stepBytes) await this.#flush(group)
  }

  async #flush(group: number): Promise<void> {
    const { entries } = this.#waiting.get(group)!
    this.#waiting.delete(group)
    const { isDone } = await this.#propose(group, { action: RestoreAction.put, entries })
    if (!isDone) throw new RefusedError('NOT_EMPTY', `Group ${group} is being restored from another backup`)
  }

  async end(revision: number): Promise<void> {
    for (const group of [...this.#waiting.keys()]) await this.#flush(group)
    await this.#proposeToAll(RestoreAction.end, revision)
  }
}
