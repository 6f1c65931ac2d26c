/**
 * Questions: what a client asks of a group beside its writes, as bytes: how each kind is put, and how its answer is
 * read.
 */
import type { Reader, Writer } from '../../base/codec.js'
import {
  RequestKind,
  readReadResult,
  readScanPage,
  readTimeLeft,
  writeReadKeys,
  writeScanRequest,
} from '../../engine/kv/codec/kv-protocol.js'
import { readWatchPage, writeWatchRequest } from '../../engine/kv/codec/watch-protocol.js'
import type { LifetimeOperation, Operation, ReadOperation, ScanOperation, WatchOperation } from './operations.js'

/** All but writes, and the question for the time, which says nothing more. */
export type QuestionKind = Exclude<RequestKind, typeof RequestKind.write | typeof RequestKind.time>

/** What was answered, to each of the first so many operations of the request. */
export interface Answers {
  readonly values: readonly unknown[]
  /** How far the state was applied that they reflect; null where that is not told. */
  readonly index: number | null
}

export function writeQuestion(writer: Writer, kind: QuestionKind, operations: readonly Operation[]): void {
  const [first] = operations
  switch (kind) {
    case RequestKind.read:
      return writeReadKeys(writer, operations as readonly ReadOperation[])
    case RequestKind.scan:
      return writeScanRequest(writer, (first as ScanOperation).request)
    case RequestKind.lifetime:
      return writeReadKeys(writer, [(first as LifetimeOperation).request])
    case RequestKind.watch:
      return writeWatchRequest(writer, (first as WatchOperation).request)
    default:
      return kind satisfies never
  }
}

export function readAnswers(reader: Reader, kind: QuestionKind): Answers {
  switch (kind) {
    case RequestKind.read: {
      // Large values: the rest may not have fitted into the reply.
      const values = Array.from({ length: reader.count(1) }, () => readReadResult(reader))
      return { values, index: reader.varint() }
    }
    case RequestKind.scan: {
      const page = readScanPage(reader)
      return { values: [page], index: page.appliedIndex }
    }
    case RequestKind.lifetime: {
      const { leftMs, appliedIndex } = readTimeLeft(reader)
      return { values: [leftMs], index: appliedIndex }
    }
    case RequestKind.watch:
      return { values: [readWatchPage(reader)], index: null }
    default:
      return kind satisfies never
  }
}
