/**
 * A change is what one write left of one key. History blocks and archives store changes in the same form, each after a
 * revision, so that an archiver copies them without decoding their keys and values.
 *
 * Format (docs/internals/state-format.md): u8 kind, bytes key, and for a put varint version, (with a TTL) varint
 * deadline, bytes value.
 */
import type { Reader, Writer } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'
import type { StoredExpiry } from './expiry.js'

/** `legacyPut` says nothing about the key's expiry. Releases up to 0.3.0 stored only the first two kinds. */
export const ChangeKind = { legacyPut: 1, delete: 2, put: 3, putWithTtl: 4, putWithLease: 5 } as const

export interface Change {
  readonly kind: number
  /** A latin1 string. */
  readonly key: string
  readonly version: number
  /** For `putWithTtl`, when the key expires, in its shard's own time. */
  readonly deadlineMs: number
  /** Null for a delete. */
  readonly value: Uint8Array | null
}

export function putKindOf(expiry: StoredExpiry): number {
  if (expiry === undefined) return ChangeKind.put
  return typeof expiry === 'number' ? ChangeKind.putWithTtl : ChangeKind.putWithLease
}

/** Writes a change up to its value, which the caller appends for a put. */
export function writeChangeHead(
  writer: Writer,
  kind: number,
  key: string,
  record: { readonly version: number; readonly expiry: StoredExpiry } | null,
): Writer {
  writer.u8(kind).varint(key.length).latin1(key)
  if (record !== null) writer.varint(record.version)
  return kind === ChangeKind.putWithTtl ? writer.varint(record!.expiry as number) : writer
}

export function readChange(reader: Reader): Change {
  const kind = readKind(reader)
  const isPut = kind !== ChangeKind.delete
  const key = reader.latin1()
  const version = isPut ? reader.varint() : 0
  const deadlineMs = kind === ChangeKind.putWithTtl ? reader.varint() : 0
  return { kind, key, version, deadlineMs, value: isPut ? reader.bytes() : null }
}

/** Passes over a change without allocating anything. */
export function skipChange(reader: Reader): void {
  const kind = readKind(reader)
  reader.skipBytes()
  skipAfterKey(reader, kind)
}

/** Passes over a change, and returns its key. */
export function readChangeKey(reader: Reader): string {
  const kind = readKind(reader)
  const key = reader.latin1()
  skipAfterKey(reader, kind)
  return key
}

function skipAfterKey(reader: Reader, kind: number): void {
  if (kind === ChangeKind.delete) return
  reader.varint()
  if (kind === ChangeKind.putWithTtl) reader.varint()
  reader.skipBytes()
}

function readKind(reader: Reader): number {
  const kind = reader.u8()
  if (kind < ChangeKind.legacyPut || kind > ChangeKind.putWithLease)
    throw new CorruptionError(`A history block contains an event of unknown kind ${kind}`)
  return kind
}
