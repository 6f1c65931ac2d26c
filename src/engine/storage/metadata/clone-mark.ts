/** The record of a data directory that was refused as a clone (cluster/identity/clone-guard.ts). */
import { Reader, Writer } from '../../../base/codec.js'
import type { Database, DatabaseBatch } from '../leveldb/database.js'

const cloneMarkKey = Buffer.from([0x00, 0x0d])

export interface CloneMark {
  /** The mark is void if the directory has another cluster id, as after a recovery. */
  readonly clusterId: string
  /** The address at which the original was running. */
  readonly original: string
}

export function readCloneMark(log: Database): CloneMark | undefined {
  const bytes = log.getSync(cloneMarkKey)
  if (bytes === undefined) return undefined
  const reader = new Reader(bytes)
  return { clusterId: reader.text(), original: reader.text() }
}

export function putCloneMark(batch: DatabaseBatch, mark: CloneMark | null): void {
  if (mark === null) batch.del(cloneMarkKey)
  else batch.put(cloneMarkKey, new Writer(96).text(mark.clusterId).text(mark.original).finish())
}
