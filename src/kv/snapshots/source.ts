/** What a snapshot needs from its store, and the id with which another process adopts it. */
import { crc32 } from 'node:zlib'
import { InvalidArgumentError, UnavailableError } from '../../base/errors.js'
import { isEmptyRange, type TextRange } from '../../protocol/keys/footprint.js'
import { indexPrefix } from '../../protocol/keys/reserved-keys.js'
import { type KeyExpiry, pinGraceMs } from '../../protocol/messages/pin-protocol.js'
import type { KeyValue, ReadOptions, ScanOptions, WaitOptions } from '../kv.js'

/** How often a reader renews its snapshot. */
export const renewalMs = pinGraceMs / 6

/** With `parts`, a snapshot has only those parts of the range, and no indexes. */
export type SnapshotRange = TextRange & { readonly parts?: readonly TextRange[] }

export interface SnapshotDescription {
  readonly clusterId: string
  readonly id: string
  readonly range: SnapshotRange
  readonly cursor: string | null
  readonly pins: readonly (readonly [group: number, index: number, shards: readonly number[]])[]
}

/** One reader's access to a snapshot. Its arguments have been checked, and lie within the snapshot's ranges. */
export interface SnapshotSource {
  readonly description: SnapshotDescription
  getMany(keys: readonly Uint8Array[], options: ReadOptions): Promise<(KeyValue | undefined)[]>
  expiries(keys: readonly Uint8Array[], options: ReadOptions): Promise<(KeyExpiry | undefined)[]>
  scan(options: ScanOptions, onlyShard?: number): AsyncIterable<KeyValue>
  count(options: ScanOptions): Promise<number>
  renew(options: WaitOptions): Promise<void>
  release(options: WaitOptions): Promise<void>
}

export interface SnapshotBackend {
  /** With `groups`, the snapshot may be limited to their shards. A read of another one fails as if it were lost. */
  take(
    range: SnapshotRange,
    withCursor: boolean,
    options: WaitOptions,
    groups?: ReadonlySet<number>,
  ): Promise<SnapshotSource>
  adopt(description: SnapshotDescription, options: WaitOptions): Promise<SnapshotSource>
  /** Like `adopt`, but sends nothing. The reader does not keep the snapshot alive unless it renews it. */
  open(description: SnapshotDescription): SnapshotSource
}

/** Returns what a snapshot of a range contains: the range itself, and the indexes of the views within it. */
export function rangesOf(range: SnapshotRange): TextRange[] {
  if (range.parts !== undefined) return [...range.parts]
  if (isEmptyRange(range)) return []
  const indexesEnd = `${indexPrefix.slice(0, -1)}0`
  return [range, { gte: indexPrefix + range.gte, lt: range.lt === null ? indexesEnd : indexPrefix + range.lt }]
}

export function encodeSnapshotId(description: SnapshotDescription): string {
  const body = Buffer.from(JSON.stringify(description)).toString('base64url')
  return `1.${body}.${crc32(body)}`
}

/** Throws InvalidArgumentError. */
export function decodeSnapshotId(id: string): SnapshotDescription {
  const [, body = ''] = id.split('.')
  if (body === '' || id !== `1.${body}.${crc32(body)}`)
    throw badSnapshotId('it is corrupt, or not the `id` of a snapshot')
  return JSON.parse(Buffer.from(body, 'base64url').toString())
}

export function badSnapshotId(reason: string): InvalidArgumentError {
  return new InvalidArgumentError(`The snapshot id cannot be used here: ${reason}`)
}

export function snapshotLost(reason: string): UnavailableError {
  return new UnavailableError(
    `The snapshot is lost: ${reason}. Reading must start again with a new snapshot`,
    'SNAPSHOT_LOST',
  )
}

export const isSnapshotLost = (error: unknown): boolean =>
  error instanceof UnavailableError && error.code === 'SNAPSHOT_LOST'
