/**
 * ConsistentReads implements `getMany`: it reads several keys as they were at one point in time during the call
 * (docs/internals/reads-and-scans.md). It takes no locks, and writes to the log only if the keys keep changing.
 *
 * Invariants:
 * 1. Responses with the same group and index show one state. A read waits while a transaction has locked its key, so
 *    that state has all or none of a transaction's writes to the keys.
 * 2. Every other key is validated after the last read has ended, so it was unchanged from its own read until then.
 * 3. Writers cannot starve a call, because it reads from a snapshot after `maxRounds`.
 */
import { toLatin1 } from '../../base/bytes.js'
import { toKeyValue } from '../../kv/calls/copies.js'
import { stepOptions } from '../../kv/calls/kv-conveniences.js'
import type { KeyValue, ReadOptions, ReadPosition } from '../../kv/kv.js'
import { isSnapshotLost, type SnapshotBackend } from '../../kv/snapshots/source.js'
import type { TextRange } from '../../protocol/keys/footprint.js'
import { shardOf } from '../../protocol/keys/sharding.js'
import { Consistency, type ReadResult } from '../../protocol/messages/kv-protocol.js'
import { maxRangesPerPin } from '../../protocol/messages/pin-protocol.js'
import { consistencyOf } from './client-reads.js'
import { maxBytesPerRequest } from './operation-sender.js'
import { ReadOperation, ShardsMovedError } from './operations.js'
import type { PinContext } from './pins/pin-attempt.js'
import { TransactionRequests } from './transactions/requests.js'

/** A round costs two round trips. A snapshot costs log writes, and briefly holds the responses to other callers. */
const maxRounds = 3
/** A node may cut each range in two, for the permissions of a client. */
const maxSnapshotRanges = maxRangesPerPin / 2
const validationOverheadBytes = 16

/** One key of a call, and its latest read. */
class KeyRead {
  group = -1
  index = 0
  result: ReadResult | undefined

  constructor(readonly key: Uint8Array) {}
}

export class ConsistentReads {
  readonly #context: PinContext
  readonly #snapshots: SnapshotBackend
  readonly #requests: TransactionRequests

  constructor(context: PinContext, snapshots: SnapshotBackend) {
    this.#context = context
    this.#snapshots = snapshots
    this.#requests = new TransactionRequests(context.sender, context.router)
  }

  async read(keys: readonly Uint8Array[], options: ReadOptions): Promise<(KeyValue | undefined)[]> {
    const next = stepOptions(this.#context, options)
    const all = keys.map((key) => new KeyRead(key))
    let outdated = all
    for (let round = 0; round < maxRounds; round++) {
      await this.#fetch(outdated, round > 0, next())
      // If the latest reads show one state, that is the point in time, and they need no validation. A call therefore
      // ends in its second round if the writers keep to one group.
      const settled = showOneState(outdated) ? outdated : []
      if (settled.length < all.length) outdated = await this.#findOutdated(without(all, settled), next())
      if (settled.length === all.length || outdated.length === 0)
        return all.map(({ key, result }) => toKeyValue(key, result))
    }
    return this.#readSnapshot(keys, next)
  }

  async #fetch(reads: readonly KeyRead[], isRetry: boolean, options: ReadOptions): Promise<void> {
    const { router, sender } = this.#context
    const requested = consistencyOf(options)
    const shards = reads.map(({ key }) => shardOf(key, router.shards))
    const isInOneGroup = shards.every((shard) => router.groupOf(shard) === router.groupOf(shards[0]!))
    // Only a tracked read of an absent key can be validated. It makes the leader list its writes for a while.
    const consistency = isInOneGroup && !isRetry ? requested : Consistency.tracked
    const operations = reads.map((read, at) => {
      const onPosition = (position: ReadPosition) => {
        read.group = position.group
        read.index = position.index
        options.onPosition?.(position)
      }
      return new ReadOperation({ group: router.groupOf(shards[at]!), consistency, onPosition }, shards[at]!, read.key)
    })
    const results = await sender.sendTogether(operations, options)
    for (let at = 0; at < reads.length; at++) reads[at]!.result = results[at]
  }

  /** Returns the reads that must be repeated: all those of each group in which a key has changed. */
  async #findOutdated(reads: readonly KeyRead[], options: ReadOptions): Promise<KeyRead[]> {
    const groups = new Map<number, KeyRead[]>()
    for (const read of reads) groups.getOrInsertComputed(read.group, () => []).push(read)
    const verdicts = [...groups].map(async ([group, own]) => {
      const areValid = await Promise.all(partsOf(own).map((part) => this.#areValid(group, part, options)))
      return areValid.includes(false) ? own : []
    })
    return (await Promise.all(verdicts)).flat()
  }

  async #areValid(group: number, own: readonly KeyRead[], options: ReadOptions): Promise<boolean> {
    const shards = [...new Set(own.map(({ key }) => shardOf(key, this.#context.router.shards)))]
    const reads = own.map(({ key, result, index }) => ({ name: toLatin1(key), revision: result?.revision ?? 0, index }))
    try {
      return (await this.#requests.validate(group, { shards, id: null, reads, ranges: [] }, options)) === null
    } catch (error) {
      if (error instanceof ShardsMovedError) return false
      throw error
    }
  }

  async #readSnapshot(keys: readonly Uint8Array[], next: () => ReadOptions): Promise<(KeyValue | undefined)[]> {
    const { router } = this.#context
    const range = { gte: '', lt: null, parts: rangesAround(keys) }
    for (;;) {
      const groups = new Set(keys.map((key) => router.groupOf(shardOf(key, router.shards))))
      const snapshot = await this.#snapshots.take(range, false, next(), groups)
      try {
        return await snapshot.getMany(keys, next())
      } catch (error) {
        if (!isSnapshotLost(error)) throw error
      } finally {
        // Pins that this does not reach expire by themselves.
        snapshot.release({}).catch(() => {})
      }
    }
  }
}

function showOneState(reads: readonly KeyRead[]): boolean {
  return reads.every(({ group, index }) => group === reads[0]!.group && index === reads[0]!.index)
}

function without(all: readonly KeyRead[], some: readonly KeyRead[]): readonly KeyRead[] {
  const omitted = new Set(some)
  return all.filter((read) => !omitted.has(read))
}

/** Divides the reads of a group, so that a validation is no larger than a request for keys. */
function partsOf(reads: readonly KeyRead[]): KeyRead[][] {
  const parts: KeyRead[][] = []
  let bytes = Number.POSITIVE_INFINITY
  for (const read of reads) {
    if (bytes >= maxBytesPerRequest) {
      parts.push([])
      bytes = 0
    }
    parts.at(-1)!.push(read)
    bytes += read.key.length + validationOverheadBytes
  }
  return parts
}

/** Returns a few ranges that contain all the keys. The replicas keep the old versions of these ranges. */
function rangesAround(keys: readonly Uint8Array[]): TextRange[] {
  const names = [...new Set(keys.map(toLatin1))].sort()
  const perRange = Math.ceil(names.length / maxSnapshotRanges)
  return Array.from({ length: Math.ceil(names.length / perRange) }, (_, at) => ({
    gte: names[at * perRange]!,
    lt: `${names[Math.min((at + 1) * perRange, names.length) - 1]!}\0`,
  }))
}
