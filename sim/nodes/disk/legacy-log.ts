/** Writes a group's log as directory version 3 stores it, so that its migration can be simulated and tested. */
import { crc32 } from 'node:zlib'
import { Reader, Writer } from '../../../src/base/codec.js'
import { LegacyKey, legacyKey } from '../../../src/engine/migrations/migrate-log.js'
import type { LogBase } from '../../../src/engine/storage/log/log-records.js'
import { encodeConfiguration, encodeEntries } from '../../../src/raft/message-codec.js'
import type { Entry, HardState } from '../../../src/raft/types.js'

export type KeyValue = readonly [key: Uint8Array, value: Uint8Array]

function seal(writer: Writer): Uint8Array {
  return writer.u32(crc32(writer.view())).finish()
}

/** `records` are in the order of their first indexes, and the first one contains the entry after the base. */
export function encodeLegacyLog(
  group: number,
  { term, vote }: HardState,
  base: LogBase,
  records: readonly (readonly Entry[])[],
): KeyValue[] {
  const firstRecord = records[0]?.[0]?.index ?? base.index + 1
  const encodedBase = new Writer().u8(1).varint(base.index).varint(base.term).varint(firstRecord).u32(0)
  const encoded: KeyValue[] = [
    [legacyKey(LegacyKey.hardState, group), seal(new Writer().varint(term).text(vote ?? ''))],
    [legacyKey(LegacyKey.base, group), seal(encodedBase.bytes(encodeConfiguration(base.configuration)))],
  ]
  let previousChecksum = 0
  for (const entries of records) {
    const writer = new Writer().u8(1).u32(previousChecksum)
    encodeEntries(writer, entries)
    const value = seal(writer)
    previousChecksum = new Reader(value, value.length - 4).u32()
    encoded.push([legacyKey(LegacyKey.record, group, entries[0]!.index), value])
  }
  return encoded
}

export function encodeLegacyMark(group: number, reason: string): KeyValue {
  return [legacyKey(LegacyKey.corruption, group), seal(new Writer().text(reason))]
}
