/**
 * Reads a backup: checks it, and fills a new store from it.
 *
 * Invariants:
 * 1. The whole file is checked before the store is touched. So it is read twice.
 * 2. The store serves nobody until it has everything. Whoever was interrupted does it again with the same file.
 * 3. Versions, revisions and values are as they were; a key with a time to live lasts for what was left of that. Keys
 *    that lasted with a lease are left out: nobody holds it any more.
 * 4. The shards' revisions go on far above those of the backup: what the old store has given out since then (fencing
 *    tokens, above all) is never given out again.
 * 5. A group that has begun keeps its shards until it has ended. None ends before all have all their keys.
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
import { RestoreAnswer } from '../engine/machine/restoration.js'
import type { BackupOptions, BackupProgress } from './backup.js'
import { type BackupBlock, type BackupEnd, type BackupHead, readBackup } from './format.js'

/** The path of a backup, or what opens a stream of it, anew each time. */
export type BackupInput = string | (() => AsyncIterable<Uint8Array>)

/** What a whole backup holds. */
export interface BackupSummary extends BackupProgress {
  /** Of the cluster or local store that it is of. */
  readonly clusterId: string
}

/** A store that a backup can go into. */
export interface RestoreTarget {
  /** All shards, by the groups that have them now. */
  places(signal: AbortSignal): Promise<ReadonlyMap<number, readonly number[]>>
  /** Resolves to whether the group has done it, and with a `RestoreAnswer` for a version. */
  propose(
    group: number,
    entry: Uint8Array,
    signal: AbortSignal,
  ): Promise<{ readonly isDone: boolean; readonly version: number }>
}

interface Checked {
  readonly head: BackupHead
  readonly end: BackupEnd
  readonly bytes: number
}

/** Of one entry in a group's log. */
const stepBytes = 256 * 1024
/** More writes than a shard sees between a backup and the loss of its store. */
const revisionLeap = 2 ** 32
/** How long a shard may be between two groups when a restore begins, and how often it is looked for. */
const moveTimeoutMs = 60_000
const movePollMs = 50

/**
 * Reads a backup from end to end. Rejects with CorruptionError `BAD_BACKUP` when it is not whole, RefusedError
 * `WRONG_PROTOCOL` when a later release has made it.
 *
 * @example
 * const { entries } = await verifyBackup('./backup')
 */
export async function verifyBackup(input: BackupInput): Promise<BackupSummary> {
  const { head, end, bytes } = await check(input, new AbortController().signal)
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
    const { head, end, bytes } = await check(input, signal)
    const filling = new Filling(target, head.id, signal)
    await filling.begin(runtime)
    const done = { entries: 0, bytes: 0 }
    for await (const block of blocksOf(input, signal, done)) {
      if (block.kind === 'head' && Buffer.compare(block.head.id, head.id) !== 0)
        throw new UnavailableError('the backup has become another one while it was read')
      if (block.kind !== 'entries') continue
      for (const entry of block.entries) await filling.put(entry)
      done.entries += block.entries.length
      options.onProgress?.({ ...done })
    }
    await filling.end(end.revision + revisionLeap)
    return { clusterId: head.clusterId, entries: end.entries, bytes }
  } finally {
    release()
  }
}

async function check(input: BackupInput, signal: AbortSignal): Promise<Checked> {
  const done = { bytes: 0 }
  let head: BackupHead | undefined
  let end: BackupEnd | undefined
  for await (const block of blocksOf(input, signal, done)) {
    if (block.kind === 'head') head = { ...block.head, id: Uint8Array.from(block.head.id) }
    else if (block.kind === 'end') end = block.end
  }
  return { head: head!, end: end!, bytes: done.bytes }
}

async function* blocksOf(
  input: BackupInput,
  signal: AbortSignal,
  done: { bytes: number },
): AsyncGenerator<BackupBlock, void> {
  signal.throwIfAborted()
  const stream: AsyncIterable<Uint8Array> = typeof input === 'string' ? createReadStream(input) : input()
  const pieces = (async function* () {
    yield* stream
  })()
  // A download that stalls must not outlast the signal.
  let interrupt = (_reason: unknown) => {}
  const stopListening = whenAborted(signal, () => interrupt(signal.reason))
  const next = async () => {
    signal.throwIfAborted()
    const piece = await new Promise<IteratorResult<Uint8Array>>((resolve, reject) => {
      interrupt = reject
      pieces.next().then(resolve, reject)
    })
    if (!piece.done) done.bytes += piece.value.length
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

/** Puts entries into the groups that they belong to now, some at a time. */
class Filling {
  readonly #target: RestoreTarget
  readonly #id: Uint8Array
  readonly #signal: AbortSignal
  readonly #waiting = new Map<number, { entries: ShardEntry[]; bytes: number }>()
  #places: ReadonlyMap<number, readonly number[]> = new Map()
  /** By shard. */
  readonly #groups = new Map<number, number>()
  /** An earlier restore has brought all keys, and was interrupted while it told the groups so. */
  #isFilled = false

  constructor(target: RestoreTarget, id: Uint8Array, signal: AbortSignal) {
    this.#target = target
    this.#id = id
    this.#signal = signal
  }

  #propose(group: number, step: RestoreStep) {
    return this.#target.propose(group, encodeRestoreEntry(this.#id, step), this.#signal)
  }

  #all(action: typeof RestoreAction.begin | typeof RestoreAction.end, revision: number) {
    return Promise.all([...this.#places].map(([group, shards]) => this.#propose(group, { action, revision, shards })))
  }

  /** Asks until each shard was found where it was looked for. */
  async #beginAll(runtime: Runtime) {
    const endMs = runtime.nowMs() + moveTimeoutMs
    for (;;) {
      this.#places = await this.#target.places(this.#signal)
      const answers = await this.#all(RestoreAction.begin, 0)
      if (answers.every(({ version }) => version !== RestoreAnswer.moved)) return answers
      if (runtime.nowMs() >= endMs) throw new UnavailableError('a shard is between two groups', 'TIMEOUT')
      await pause(runtime, movePollMs, this.#signal)
    }
  }

  async begin(runtime: Runtime): Promise<void> {
    const answers = await this.#beginAll(runtime)
    for (const [group, shards] of this.#places) for (const shard of shards) this.#groups.set(shard, group)
    this.#isFilled = answers.some(({ version }) => version === RestoreAnswer.over)
    const begun = answers.filter(({ isDone, version }) => isDone && version === RestoreAnswer.plain)
    // A group that has ended may have handed shards to one that knows nothing of the backup.
    if (this.#isFilled ? begun.length > 0 : begun.length === answers.length) return
    // The groups that were empty are to serve again.
    await this.#all(RestoreAction.end, 0)
    throw new RefusedError(
      'NOT_EMPTY',
      'there are keys already, or were: a backup goes into a new store, or into one that it was being restored to',
    )
  }

  async put(entry: ShardEntry['entry']): Promise<void> {
    if (entry.lifetime === 'lease' || this.#isFilled) return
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
    if (!isDone) throw new RefusedError('NOT_EMPTY', `group ${group} is being restored from another backup`)
  }

  async end(revision: number): Promise<void> {
    for (const group of [...this.#waiting.keys()]) await this.#flush(group)
    await this.#all(RestoreAction.end, revision)
  }
}
