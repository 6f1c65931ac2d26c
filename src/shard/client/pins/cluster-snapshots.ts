/**
 * ClusterSnapshots is the backend of `kv.snapshot()` for nodes, clients and local stores.
 *
 * Invariants:
 * 1. Nothing is sent before this node has joined its cluster.
 * 2. A snapshot's id contains all that another process needs to read it.
 */

import type { Reader } from '../../../base/codec.js'
import { toKeyValue } from '../../../kv/calls/copies.js'
import { stepOptions } from '../../../kv/calls/kv-conveniences.js'
import type { ReadOptions, WaitOptions } from '../../../kv/kv.js'
import {
  badSnapshotId,
  rangesOf,
  type SnapshotBackend,
  type SnapshotDescription,
  type SnapshotSource,
  snapshotLost,
} from '../../../kv/snapshots/source.js'
import { encloses, type TextRange, textRangeOf } from '../../../protocol/keys/footprint.js'
import { shardOf, shardOfRange, shardsOfRange } from '../../../protocol/keys/sharding.js'
import { type ReadKey, readReadResult } from '../../../protocol/messages/kv-protocol.js'
import { PinAction, PinnedForm, PinPurpose, readKeyExpiry } from '../../../protocol/messages/pin-protocol.js'
import { awaitCluster } from '../protocol-gate.js'
import { countGroups, type ScanSource, scanGroups } from '../scan.js'
import { encodeCursor } from '../watch-cursor.js'
import { newPinId, type PinContext } from './pin-attempt.js'
import { PinTaker } from './pin-taker.js'
import { PinnedGroup } from './pinned-group.js'

export class ClusterSnapshots implements SnapshotBackend {
  readonly #context: PinContext
  readonly #taker: PinTaker

  constructor(context: PinContext) {
    this.#context = context
    this.#taker = new PinTaker(context)
  }

  async take(range: TextRange, withCursor: boolean, options: WaitOptions, groups?: ReadonlySet<number>) {
    const { router } = this.#context
    const remaining = stepOptions(this.#context, options)
    await awaitCluster(this.#context, remaining)
    const ranges = rangesOf(range)
    const all = new Set([range, ...ranges].flatMap((each) => shardsOfRange(each, router.shards)))
    const shards = [...all].filter((shard) => groups?.has(router.groupOf(shard)) ?? true)
    const purpose = withCursor ? PinPurpose.watch : PinPurpose.read
    const { id, holder, reports } = await this.#taker.take(shards, { ranges, purpose }, remaining)
    const { clusterId } = router.map
    const positions = new Map([...reports.values()].flatMap(({ revisions }) => revisions))
    const skipped = [...reports.values()].flatMap(({ resolved }) => resolved)
    const runs = new Map([...reports.values()].flatMap((report) => report.runs ?? []))
    const cursor = withCursor
      ? encodeCursor({ clusterId, shards: router.shards, range, positions, runs, skipped })
      : null
    const pins = [...reports].map(
      ([group, { index, revisions }]) => [group, index, revisions.map(([shard]) => shard)] as const,
    )
    return new ClusterSource(this.#context, this.#taker, { clusterId, id, range, cursor, pins }, holder)
  }

  open(description: SnapshotDescription): ClusterSource {
    return new ClusterSource(this.#context, this.#taker, description, newPinId(this.#context))
  }

  async adopt(description: SnapshotDescription, options: WaitOptions): Promise<SnapshotSource> {
    const remaining = stepOptions(this.#context, options)
    await awaitCluster(this.#context, remaining)
    if (description.clusterId !== this.#context.router.map.clusterId) throw badSnapshotId('it belongs to another store')
    const source = this.open(description)
    try {
      await source.renew(remaining())
      await source.probe(remaining())
      return source
    } catch (error) {
      source.release({}).catch(() => {})
      throw error
    }
  }
}

class ClusterSource implements SnapshotSource {
  readonly description: SnapshotDescription
  readonly renew: SnapshotSource['renew']
  readonly release: SnapshotSource['release']
  readonly #context: PinContext
  readonly #groups = new Map<number, PinnedGroup>()
  readonly #owners = new Map<number, number>()

  constructor(context: PinContext, taker: PinTaker, description: SnapshotDescription, holder: string) {
    const { id, pins } = description
    this.description = description
    this.#context = context
    for (const [group, index, shards] of pins) {
      this.#groups.set(group, new PinnedGroup(context, id, group, index))
      for (const shard of shards) this.#owners.set(shard, group)
    }
    const groups = () => [...this.#groups.keys()].filter((group) => !context.router.isRemoved(group))
    this.renew = (options) => taker.notify(PinAction.renew, { id, holder }, groups(), options)
    this.release = (options) => taker.notify(PinAction.release, { id, holder }, groups(), options)
  }

  async probe(options: WaitOptions): Promise<void> {
    await Promise.all(
      [...this.#groups.values()].map((group) => group.read(PinnedForm.values, [], readReadResult, options)),
    )
  }

  readonly getMany: SnapshotSource['getMany'] = async (keys, options) => {
    const results = await this.#read(PinnedForm.values, keys, readReadResult, options)
    return results.map((result, at) => toKeyValue(keys[at]!, result))
  }

  readonly expiries: SnapshotSource['expiries'] = (keys, options) =>
    this.#read(PinnedForm.expiries, keys, readKeyExpiry, options)

  readonly scan: SnapshotSource['scan'] = (options, shard) => scanGroups(options, this.#scanSource(options, shard))

  readonly count: SnapshotSource['count'] = (options) => countGroups(options, this.#scanSource(options))

  async #read<Result>(
    form: PinnedForm,
    keys: readonly Uint8Array[],
    decode: (reader: Reader) => Result,
    options: ReadOptions,
  ) {
    const byGroup = new Map<number, (ReadKey & { readonly at: number })[]>()
    for (const [at, key] of keys.entries()) {
      const shard = shardOf(key, this.#context.router.shards)
      byGroup.getOrInsertComputed(this.#groupOf(shard), () => []).push({ shard, key, at })
    }
    const results = new Array<Result>(keys.length)
    const reads = [...byGroup].map(async ([group, own]) => {
      const found = await this.#groups.get(group)!.read(form, own, decode, options)
      for (const [position, { at }] of own.entries()) results[at] = found[position]!
    })
    await Promise.all(reads)
    return results
  }

  #scanSource(options: ReadOptions, onlyShard?: number): ScanSource {
    const { limits, router } = this.#context
    const shardsByGroup: ScanSource['shardsByGroup'] = (range) => {
      const groups = new Map<number, number[]>()
      // A part of a tagged range has the same tag, although its own bounds may not show that.
      const whole = rangesOf(this.description.range).find((each) => encloses(each, textRangeOf(range)))!
      const only = shardOfRange(range.gte, range.lt, router.shards)
      for (const shard of only === undefined ? shardsOfRange(whole, router.shards) : [only])
        if (onlyShard === undefined || shard === onlyShard)
          groups.getOrInsertComputed(this.#groupOf(shard), () => []).push(shard)
      return groups
    }
    return { limits, shardsByGroup, fetch: (group, request) => this.#groups.get(group)!.page(request, options) }
  }

  /** Only the snapshot of a transaction can lack a shard of its range. */
  #groupOf(shard: number): number {
    const group = this.#owners.get(shard)
    if (group === undefined) throw snapshotLost(`it does not include shard ${shard}`)
    return group
  }
}
