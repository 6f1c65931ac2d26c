/**
 * The durable marks of replicas whose state is corrupt. They are stored in the log database, because the state database
 * is the one that is damaged.
 */
import { Reader, Writer } from '../../base/codec.js'
import type { Database } from '../storage/leveldb/database.js'

/** What is wrong with a state. A greater number overrides a smaller one. */
export const Damage = {
  /** A record does not match its checksum. The other records can still be trusted. */
  record: 1,
  /** A file of the state database is corrupt or missing. */
  file: 2,
  /** The state differs from that of the majority, so none of its records can be trusted. */
  divergent: 3,
  /** The state is gone, or so damaged that it cannot be loaded. */
  lost: 4,
} as const
export type Damage = (typeof Damage)[keyof typeof Damage]

export interface CorruptionMark {
  readonly damage: Damage
  readonly reason: string
}

function markKey(group: number): Uint8Array {
  return Buffer.from([0x00, 0x20, group >> 8, group & 0xff])
}

export function readMark(log: Database, group: number): CorruptionMark | undefined {
  const bytes = log.getSync(markKey(group))
  if (bytes === undefined) return undefined
  const reader = new Reader(bytes)
  return { damage: reader.u8() as Damage, reason: reader.text() }
}

/** Durably stores a group's mark, or deletes it if `mark` is null. */
export async function writeMark(log: Database, group: number, mark: CorruptionMark | null): Promise<void> {
  const batch = log.batch()
  if (mark === null) batch.del(markKey(group))
  else batch.put(markKey(group), new Writer().u8(mark.damage).text(mark.reason).finish())
  await batch.write({ sync: true })
}
