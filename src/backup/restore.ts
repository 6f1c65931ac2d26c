/**
 * Verifies a backup, and restores it into a new store.
 *
 * Invariants:
 * 1. The whole file is verified before the store is modified, so it is read twice (`input.ts`).
 * 2. The store serves no requests until it has all keys. An interrupted restore must be repeated with the same file.
 * 3. Versions, revisions and values are preserved, and the backup's age counts against the TTLs. Keys that have expired
 *    since are omitted, and so are keys that were attached to a lease, because the lease has no holder any more.
 * 4. The shards' revisions continue from the clock (revision-floor.ts), so revisions that the old store or an earlier
 *    restore issued after the backup (above all, fencing tokens) are never issued again.
 * 5. A group keeps its shards from the beginning to the end of its restore. No group ends its restore before all groups
 *    have all their keys.
 * 6. The views that have indexes are guarded before the store serves. A backup has no guards, so the catalogs say which.
 * 7. A restore that is refused, or fails before all groups have accepted it, is cancelled in all groups.
 */

import type { EncryptionOptions, RestoreSource } from '../base/archive-types.js'
import { inBackground } from '../base/background.js'
import { fromLatin1, toLatin1 } from '../base/bytes.js'
import { CorruptionError, messageOf, RefusedError, UnavailableError } from '../base/errors.js'
import { formatDateMs, type Runtime, systemRuntime } from '../base/runtime.js'
import { linkSignals, signalOf, unlessAborted } from '../base/signals.js'
import type { StoreClock } from '../base/store-clock.js'
import { pause } from '../base/waiting.js'
import type { WaitOptions } from '../kv/kv.js'
import {
  encodeRestoreEntry,
  RestoreAction,
  RestoreOutcome,
  type RestoreStep,
  type ShardEntry,
} from '../protocol/entries/restore-entry.js'
import type { SavedEntry } from '../protocol/entries/saved-entry.js'
import type { IndexGuard } from '../protocol/keys/index-guards.js'
import { isCatalogName, isClaimName } from '../protocol/keys/reserved-keys.js'
import { shardOf, shardOfTag } from '../protocol/keys/sharding.js'
import { isEntryName, viewPrefixOf } from '../view/indexes/index-layout.js'
import type { BackupOptions, BackupProgress } from './backup.js'
import type { BackupEnd, BackupHead } from './format.js'
import { BackupReader, type RestoreInput } from './input.js'
import { withRestoreFrom } from './restore-from.js'
import { revisionFloor } from './revision-floor.js'

export type { BackupInput, RestoreInput } from './input.js'

/** The totals of a complete backup. */
export interface BackupSummary extends BackupProgress {
  /** The id of the cluster or local store that was backed up. */
  readonly clusterId: string
  /** For an archive, the time of the restore point, in milliseconds since the Unix epoch. */
  readonly pointAtMs?: number
  /** For an archive, the line of timelines that was chosen, oldest first. The last one has the restore point. */
  readonly timelines?: readonly string[]
  /**
   * When the backup was taken, in milliseconds since the Unix epoch. A restore counts the time since then against the
   * TTLs. Absent for a backup file that does not record it, whose keys get the TTLs that remained when it was taken.
   */
  readonly takenAtMs?: number
}

/** Options of a restore. */
export interface RestoreOptions extends BackupOptions {
  /**
   * Does not count the backup's age: every key gets the TTL that remained when the backup was taken, even if it has
   * expired since. This also revives expired sessions and tokens. Default: false.
   *
   * @example
   * await store.restore('./backup', { keepExpired: true })
   */
  readonly keepExpired?: boolean | undefined
}

/** The totals of a backup that has been restored. */
export interface RestoreSummary extends BackupSummary {
  /** How many of the `entries` were not restored, because their TTL has passed since the backup was taken. */
  readonly expired: number
}

/** A store into which a backup can be restored. */
export interface RestoreTarget {
  /** Default: the runtime's wall clock. */
  readonly clock?: StoreClock
  /** Returns the id of the backup that the store waits for, in hexadecimal, if that is known. */
  readonly backupId?: () => string | undefined
  /** Called when all groups have accepted the backup, before they get its keys. */
  onAccepted?(): Promise<void>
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
  readonly summary: BackupSummary
  readonly hasTtls: boolean
}

/** How far a backup may seem to lie in the future, because the clocks of two machines always differ a little. */
const maxClockSkewMs = 10 * 60_000

/** The approximate size of one restore entry in a group's log. */
const stepBytes = 256 * 1024
const guardsPerStep = 256
/** How long a shard may be between two groups when a restore begins, and how often its owner is polled. */
const moveTimeoutMs = 60_000
const movePollMs = 50
/** How long a restore that has failed tries to make the groups serve again. */
const cancelTimeoutMs = 10_000

/** Implements the public function of this name (node/offline.ts). */
export async function verifyBackup(
  input: RestoreInput,
  options: WaitOptions & EncryptionOptions = {},
): Promise<BackupSummary> {
  const { signal, release } = signalOf(options, systemRuntime, 'The backup was not verified')
  return (await verifyOnce(input, signal, options).finally(release)).summary
}

/** Verifies the backup of `restoreFrom`, and resolves to its id in hexadecimal. */
export async function identifyBackup(source: string | RestoreSource): Promise<string> {
  const { head } = await withRestoreFrom(source, () => verifyOnce(source))
  return Buffer.from(head.id).toString('hex')
}

async function verifyOnce(
  input: RestoreInput,
  signal = new AbortController().signal,
  options?: EncryptionOptions,
): Promise<VerifiedBackup> {
  const reader = new BackupReader(input, signal, options)
  return verify(reader, false).finally(() => reader.close())
}

export async function restoreBackup(
  input: RestoreInput,
  target: RestoreTarget,
  options: RestoreOptions,
  runtime: Runtime,
): Promise<RestoreSummary> {
  const { signal, release } = signalOf(options, runtime, 'The backup was not restored')
  let reader: BackupReader | undefined
  try {
    reader = new BackupReader(input, signal, options, target.backupId)
    const { head, end, summary, hasTtls } = await verify(reader, true)
    const loader = new RestoreLoader(target, head.id, signal)
    const takenAtMs = (options.keepExpired ?? reader.keepExpired) ? undefined : head.takenAtMs
    const clock: StoreClock = target.clock ?? runtime
    if (clock.settling !== undefined) await unlessAborted(clock.settling, signal)
    if (hasTtls && takenAtMs !== undefined) checkNotInFuture(takenAtMs, clock.wallClockMs())
    let entries = 0
    let expired = 0
    for await (const block of reread(reader, head)) {
      // The store is modified only once the second pass has proved to be possible.
      if (block.kind === 'head') await loader.begin(runtime)
      if (block.kind !== 'entries') continue
      const ageMs = takenAtMs === undefined ? 0 : Math.floor(clock.wallClockMs() - takenAtMs)
      for (const saved of block.entries) {
        const entry = afterAge(saved, ageMs)
        if (entry === null) expired++
        else await loader.put(entry)
      }
      entries += block.entries.length
      inBackground(Promise.resolve(options.onProgress?.({ entries, bytes: reader.bytes })))
    }
    await loader.end(revisionFloor(end.revision, clock))
    return { ...summary, expired }
  } finally {
    release()
    await reader?.close()
  }
}

/** One of two clocks is wrong if a backup lies in the future. Its age is then unknown, and so are its expired keys. */
export function checkNotInFuture(takenAtMs: number, nowMs: number): void {
  if (takenAtMs <= nowMs + maxClockSkewMs) return
  throw new RefusedError(
    'WRONG_CLOCK',
    `The backup is dated ${formatDateMs(takenAtMs)}, but the clock shows ${formatDateMs(nowMs)}, so one of the two clocks is wrong, and it is unknown which keys have expired: correct this clock, or set \`keepExpired\` to restore every key with the TTL that it had`,
  )
}

/** Returns an entry with its TTL reduced by the backup's age, or null if it has expired. A negative age is none. */
function afterAge(entry: SavedEntry, ageMs: number): SavedEntry | null {
  if (typeof entry.expiry !== 'number' || ageMs <= 0) return entry
  const name = toLatin1(entry.key)
  if (isClaimName(name)) return entry
  // The entry of an index may be due before its value, which only the store can tell (engine/service/index-expiry.ts).
  if (entry.expiry <= ageMs && !isEntryName(name)) return null
  return { ...entry, expiry: Math.max(entry.expiry - ageMs, 0) }
}

/** Reads the whole backup. `visit` gets its entries before they are known to be complete. */
export async function verify(
  reader: BackupReader,
  isRepeated: boolean,
  visit?: (entries: readonly SavedEntry[]) => Promise<void>,
): Promise<VerifiedBackup> {
  let head: BackupHead | undefined
  let end: BackupEnd | undefined
  let hasTtls = false
  for await (const block of reader.firstPass(isRepeated)) {
    if (block.kind === 'head') head = { ...block.head, id: Uint8Array.from(block.head.id) }
    else if (block.kind === 'end') end = block.end
    else hasTtls ||= block.entries.some(({ expiry }) => typeof expiry === 'number')
    if (block.kind === 'entries') await visit?.(block.entries)
  }
  const { bytes, point, keyId } = reader
  const summary = {
    clusterId: head!.clusterId,
    entries: end!.entries,
    bytes,
    ...(keyId !== undefined && { keyId }),
    ...point,
    ...(head!.takenAtMs !== undefined && { takenAtMs: head!.takenAtMs }),
  }
  return { head: head!, end: end!, summary, hasTtls }
}

/** Reads a verified backup again. A defect is no longer `BAD_BACKUP`, which promises that the store is unchanged. */
async function* reread(reader: BackupReader, { id }: BackupHead) {
  const changed = (cause?: unknown) =>
    new UnavailableError(
      'The backup changed after it was verified; run the restore again with an intact copy of it',
      'UNAVAILABLE',
      { cause },
    )
  try {
    for await (const block of reader.secondPass()) {
      if (block.kind === 'head' && Buffer.compare(block.head.id, id) !== 0) throw changed()
      yield block
    }
  } catch (error) {
    throw error instanceof CorruptionError ? changed(error) : error
  }
}

/** Loads entries, in batches, into the groups that now own their shards. */
class RestoreLoader {
  readonly #target: RestoreTarget
  readonly #id: Uint8Array
  readonly #signal: AbortSignal
  readonly #waiting = new Map<number, { entries: ShardEntry[]; bytes: number }>()
  readonly #guards: IndexGuard[] = []
  /** The groups in which this restore may have begun. */
  readonly #begun = new Set<number>()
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

  #propose(group: number, step: RestoreStep, signal = this.#signal) {
    return this.#target.propose(group, encodeRestoreEntry(this.#id, step), signal)
  }

  /** Sends `begin` to all groups, and repeats it until every group owns the shards that the map assigns to it. */
  async #beginAll(runtime: Runtime, signal: AbortSignal): Promise<void> {
    const endMs = runtime.nowMs() + moveTimeoutMs
    const begin = async ([group, shards]: [number, readonly number[]]) => {
      this.#begun.add(group)
      return this.#propose(group, { action: RestoreAction.begin, revision: 0, shards }, signal)
    }
    for (;;) {
      this.#shardsByGroup = await this.#target.shardsByGroup(signal)
      const responses = await Promise.all([...this.#shardsByGroup].map(begin))
      this.#isLoaded = responses.some(({ version }) => version === RestoreOutcome.alreadyRestored)
      const isMoving = responses.some(({ version }) => version === RestoreOutcome.moved)
      const decided = responses.filter(({ version }) => version === RestoreOutcome.normal)
      // A group that has ended its restore may have moved shards to a group that knows nothing about the backup.
      if (this.#isLoaded ? !isMoving && !decided.some(({ isDone }) => isDone) : decided.some(({ isDone }) => !isDone))
        throw new RefusedError(
          'NOT_EMPTY',
          this.#isLoaded
            ? 'This backup has already been restored into the store, and nothing was changed'
            : 'The store has keys already, or has had some; restore into a new store, or into one where a restore of the same backup was interrupted',
        )
      if (!isMoving) return
      if (runtime.nowMs() >= endMs)
        throw new UnavailableError(
          `A shard is still between two groups after ${moveTimeoutMs} ms; run the restore again when the move has finished`,
          'TIMEOUT',
        )
      await pause(runtime, movePollMs, signal)
    }
  }

  async begin(runtime: Runtime): Promise<void> {
    const attempts = linkSignals([this.#signal])
    try {
      // The attempts end first, so that no `begin` is sent after the cancellation.
      await this.#beginAll(runtime, attempts.signal).finally(() => attempts.abort())
    } catch (error) {
      const pending = await this.#cancel(runtime)
      if (pending.length === 0 || !(error instanceof RefusedError)) throw error
      throw new UnavailableError(
        `${messageOf(error)}. Group ${pending.join(', ')} did not confirm the cancellation and may not be serving: run the restore again to cancel it`,
        'UNAVAILABLE',
        { cause: error },
      )
    }
    for (const [group, shards] of this.#shardsByGroup) for (const shard of shards) this.#groups.set(shard, group)
    await this.#target.onAccepted?.()
    // A group ignores cancellations after its first `put`. Without this empty one, a repeated restore that fails early
    // would reopen the groups that have no keys yet, and a write to one of them would make the restore impossible.
    if (!this.#isLoaded) await Promise.all([...this.#shardsByGroup.keys()].map((group) => this.#load(group, [])))
  }

  /** Makes the empty groups serve again, even if the caller has aborted. Resolves to those that did not respond. */
  async #cancel(runtime: Runtime): Promise<number[]> {
    const { signal, release } = linkSignals([], { runtime, timeoutMs: cancelTimeoutMs, reason: () => undefined })
    const cancel = async (group: number) => {
      await this.#propose(group, { action: RestoreAction.end, revision: 0, shards: [] }, signal)
      this.#begun.delete(group)
    }
    await Promise.allSettled([...this.#begun].map(cancel))
    release()
    return [...this.#begun]
  }

  async put(entry: ShardEntry['entry']): Promise<void> {
    if (entry.expiry === 'lease' || this.#isLoaded) return
    const name = toLatin1(entry.key)
    if (isCatalogName(name)) this.#guards.push({ prefix: viewPrefixOf(name), revision: entry.revision })
    const shard = shardOf(entry.key, this.#groups.size)
    const group = this.#groups.get(shard)!
    const waiting = this.#waiting.getOrInsertComputed(group, () => ({ entries: [], bytes: 0 }))
    waiting.entries.push({ shard, entry })
    waiting.bytes += entry.key.length + entry.value.length
    if (waiting.bytes >= stepBytes) await this.#flush(group)
  }

  async #flush(group: number): Promise<void> {
    const { entries } = this.#waiting.get(group)!
    this.#waiting.delete(group)
    await this.#load(group, entries)
  }

  async #load(group: number, entries: readonly ShardEntry[]): Promise<void> {
    const { isDone } = await this.#propose(group, { action: RestoreAction.put, entries })
    if (!isDone) throw new RefusedError('NOT_EMPTY', `Group ${group} is being restored from another backup`)
  }

  async #loadGuards(group: number, shards: readonly number[]): Promise<void> {
    const entries = this.#guards
      .map((guard) => ({ ...guard, shard: shardOfTag(fromLatin1(guard.prefix), this.#groups.size) ?? shards[0]! }))
      .filter(({ shard }) => this.#groups.get(shard) === group)
    while (entries.length > 0)
      await this.#propose(group, { action: RestoreAction.guard, entries: entries.splice(0, guardsPerStep) })
  }

  async end(revision: number): Promise<void> {
    for (const group of [...this.#waiting.keys()]) await this.#flush(group)
    for (const [group, shards] of this.#shardsByGroup) await this.#loadGuards(group, shards)
    const action = RestoreAction.end
    await Promise.all(
      [...this.#shardsByGroup].map(([group, shards]) => this.#propose(group, { action, revision, shards })),
    )
  }
}
