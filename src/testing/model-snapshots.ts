/** The snapshots of ModelKV. Each is a copy of the store's entries, which has no size limit. */
import { toLatin1 } from '../base/bytes.js'
import type { Runtime } from '../base/runtime.js'
import type { KeyValue, ScanOptions, WaitOptions } from '../kv/kv.js'
import {
  type SnapshotBackend,
  type SnapshotDescription,
  type SnapshotSource,
  snapshotLost,
} from '../kv/snapshots/source.js'
import { pinGraceMs } from '../protocol/messages/pin-protocol.js'
import { encodeCursor } from '../shard/client/watch-cursor.js'
import type { ModelStore } from './model-store.js'

export const modelClusterId = '0000000000000000'

export interface ModelSnapshotOptions {
  readonly store: ModelStore
  /** The store's clock. */
  readonly network: Runtime
  /** Runs `execute` at the store, through the simulated network. */
  readonly call: <Result>(options: WaitOptions, execute: () => Result) => Promise<Result>
  readonly scan: (options: ScanOptions, storeOf: () => ModelStore) => AsyncIterable<KeyValue>
  readonly count: (options: ScanOptions, storeOf: () => ModelStore) => Promise<number>
}

export function modelSnapshots({ store, network, call, scan, count }: ModelSnapshotOptions): SnapshotBackend {
  const prune = () => {
    for (const [id, { holders }] of store.snapshots)
      if (Math.max(...holders.values()) < network.nowMs()) store.snapshots.delete(id)
  }
  const sourceOf = (description: SnapshotDescription, holder: object): SnapshotSource => {
    const find = () => {
      prune()
      const found = store.snapshots.get(description.id)
      if (found === undefined) throw snapshotLost('it was closed, or no process has kept it open')
      return found
    }
    const expiryOf = (key: Uint8Array) => {
      const { copy, timeMs } = find()
      const endsMs = copy.endsMs(key)
      // Only an export asks about leases, and it never runs on the model.
      return endsMs === undefined ? undefined : { ttlMs: Math.max(Math.ceil(endsMs - timeMs), 0), isLeased: false }
    }
    return {
      description,
      getMany: (keys, options) => call(options, () => keys.map((key) => find().copy.read(key))),
      expiries: (keys, options) => call(options, () => keys.map(expiryOf)),
      scan: (options) => scan(options, () => find().copy),
      count: (options) => count(options, () => find().copy),
      renew: (options) => call(options, () => void find().holders.set(holder, network.nowMs() + pinGraceMs)),
      release: async (options) => {
        // This is not awaited, because a connection that is cut off gets no response while its clock stands still.
        call(options, () => {
          find().holders.delete(holder)
          prune()
        }).catch(() => {})
      },
    }
  }
  return {
    take: (range, withCursor, options) =>
      call(options, () => {
        const id = toLatin1(network.randomBytes(16))
        const holder = {}
        const timeMs = network.nowMs()
        store.snapshots.set(id, { copy: store.copy(), timeMs, holders: new Map([[holder, timeMs + pinGraceMs]]) })
        const positions = new Map([[0, store.revision]])
        const cursor = withCursor
          ? encodeCursor({ clusterId: modelClusterId, shards: 1, range, positions, skipped: [] })
          : null
        return sourceOf({ clusterId: modelClusterId, id, range, cursor, pins: [] }, holder)
      }),
    open: (description) => sourceOf(description, {}),
    adopt: async (description, options) => {
      const source = sourceOf(description, {})
      await source.renew(options)
      return source
    },
  }
}
