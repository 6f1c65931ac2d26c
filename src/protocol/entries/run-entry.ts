/**
 * The log entry that precedes a leader's first proposal, and names the writes after it (engine/machine/watch/runs.ts).
 * It needs protocol version 5.
 *
 * Format (docs/internals/log-entries.md): u8 11, u48 the run's id.
 */
import { Reader, Writer } from '../../base/codec.js'
import type { Runtime } from '../../base/runtime.js'

/** The first byte of this kind of entry. A batch of commands has its version in that position. */
const runEntryType = 11

export const runProtocolVersion = 5
/** Stands for the run of a position that a release or a cluster without runs has issued. */
export const noRun = 0
export const runBytes = 6

export function newRun(runtime: Runtime): number {
  return Buffer.from(runtime.randomBytes(runBytes)).readUIntBE(0, runBytes) || 1
}

export const writeRun = (writer: Writer, run: number): Writer => writer.u16(Math.floor(run / 2 ** 32)).u32(run >>> 0)

export const readRun = (reader: Reader): number => reader.u16() * 2 ** 32 + reader.u32()

export function isRunEntry(data: Uint8Array): boolean {
  return data[0] === runEntryType
}

export function encodeRunEntry(run: number): Uint8Array {
  return writeRun(new Writer(1 + runBytes).u8(runEntryType), run).finish()
}

/** Throws CorruptionError `MALFORMED`. */
export function readRunEntry(data: Uint8Array): number {
  const reader = new Reader(data, 1)
  const run = readRun(reader)
  reader.end()
  return run
}
