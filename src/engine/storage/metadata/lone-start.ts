/** The record of a node that has created a cluster alone and from nothing (cluster/identity/second-cluster.ts). */
import { Reader, Writer } from '../../../base/codec.js'
import type { Database, DatabaseBatch } from '../leveldb/database.js'

const loneStartKey = Buffer.from([0x00, 0x0c])

export interface LoneStart {
  /** The cluster that was created. The record is void if the directory has another id, as after a recovery. */
  readonly clusterId: string
  /** By the wall clock. */
  readonly atMs: number
  /** The earlier cluster that counts on this node, and the address of its member that has shown that. */
  readonly earlier?: { readonly clusterId: string; readonly address: string }
}

export function readLoneStart(log: Database): LoneStart | undefined {
  const bytes = log.getSync(loneStartKey)
  if (bytes === undefined) return undefined
  const reader = new Reader(bytes)
  const start = { clusterId: reader.text(), atMs: reader.varint() }
  return reader.remaining === 0 ? start : { ...start, earlier: { clusterId: reader.text(), address: reader.text() } }
}

export function putLoneStart(batch: DatabaseBatch, start: LoneStart | null): void {
  if (start === null) {
    batch.del(loneStartKey)
    return
  }
  const writer = new Writer(128).text(start.clusterId).varint(Math.max(0, Math.floor(start.atMs)))
  if (start.earlier !== undefined) writer.text(start.earlier.clusterId).text(start.earlier.address)
  batch.put(loneStartKey, writer.finish())
}
