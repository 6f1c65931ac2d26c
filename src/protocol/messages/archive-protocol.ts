/** The requests with which an archiver reads a group (docs/internals/archives.md). */
import { Reader, Writer } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'
import { readFlag, readNumbers, writeNumbers } from '../entries/commit-step.js'

/**
 * - `hold` keeps the history after `after`, or after the current revisions if that is empty, and returns the latter.
 * - `changes` reads the history from `after` up to `until`, and returns the revisions that it has reached.
 * - `entries` reads the current keys from `from` on.
 */
export const ArchiveForm = { hold: 1, changes: 2, entries: 3 } as const

/** The lists of revisions have one element for each of `shards`. */
export interface ArchiveRequest {
  readonly form: number
  readonly shards: readonly number[]
  /** Identifies the holder. */
  readonly reader?: number
  readonly after?: readonly number[]
  readonly until?: readonly number[]
  /** Asks for a larger page of changes, because the archiver is behind. */
  readonly isLate?: boolean
  /** A latin1 string. */
  readonly from?: string
}

export interface ArchivePage {
  /** For `changes`, it is empty if the history lacks some of them. */
  readonly revisions: readonly number[]
  /**
   * For `entries`, the `from` of the next request, which is empty at the end. For `hold`, the id of the backup that has
   * filled the group, in hexadecimal, if any has.
   */
  readonly next: string
  /** Each record is a varint revision and a change (change.ts). */
  readonly records: Uint8Array
}

export function encodeArchiveRequest(request: ArchiveRequest): Uint8Array {
  const { form, shards, reader = 0, after = [], until = [], from = '', isLate = false } = request
  const writer = new Writer().u8(form).u8(Number(isLate)).varint(reader)
  for (const list of [shards, after, until]) writeNumbers(writer, list)
  return writer.varint(from.length).latin1(from).finish()
}

/** Throws CorruptionError `MALFORMED`. */
export function readArchiveRequest(payload: Uint8Array): Required<ArchiveRequest> {
  const input = new Reader(payload)
  const [form, isLate, reader] = [input.u8(), readFlag(input), input.varint()]
  const [shards, after, until] = [readNumbers(input), readNumbers(input), readNumbers(input)]
  const from = input.latin1()
  input.end()
  const isComplete = form !== ArchiveForm.changes || (after.length === shards.length && until.length === shards.length)
  if (form < ArchiveForm.hold || form > ArchiveForm.entries || !isComplete)
    throw new CorruptionError('The archive request is not valid', 'MALFORMED')
  return { form, isLate, reader, shards, after, until, from }
}

export function writeArchivePage(writer: Writer, { revisions = [], next = '', records }: Partial<ArchivePage>): Writer {
  writeNumbers(writer, revisions).varint(next.length).latin1(next)
  return records === undefined ? writer : writer.raw(records)
}

export function readArchivePage(body: Uint8Array): ArchivePage {
  const reader = new Reader(body)
  return { revisions: readNumbers(reader), next: reader.latin1(), records: reader.raw(reader.remaining) }
}
