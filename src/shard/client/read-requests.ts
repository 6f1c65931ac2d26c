/** Encodes the requests and decodes the replies of queries: every request except writes. */

import type { Reader, Writer } from '../../base/codec.js'
import type { NodeId } from '../../base/node-id.js'
import {
  type KeyResult,
  RequestKind,
  readReadResult,
  readScanPage,
  readTimeLeft,
  writeReadKeys,
  writeScanRequest,
} from '../../protocol/messages/kv-protocol.js'
import { readReservationResponse, readVerdict } from '../../protocol/messages/transaction-protocol.js'
import { readWatchPage, writeWatchRequest } from '../../protocol/messages/watch-protocol.js'
import type {
  Operation,
  ReadOperation,
  ScanOperation,
  TtlOperation,
  ValidateOperation,
  WatchOperation,
} from './operations.js'

/** Every kind of request except writes and the log time request, which has no body. */
export type QueryKind = Exclude<RequestKind, typeof RequestKind.write | typeof RequestKind.time>

/** The results of a query. A reply may cover only the first operations of its request. */
export interface QueryResults {
  readonly values: readonly unknown[]
  /** The applied index of the state that the results reflect, or null if the reply does not include it. */
  readonly index: number | null
}

export function writeQuery(writer: Writer, kind: QueryKind, operations: readonly Operation[]): void {
  const [first] = operations
  switch (kind) {
    case RequestKind.read:
      return writeReadKeys(writer, operations as readonly ReadOperation[])
    case RequestKind.scan:
      return writeScanRequest(writer, (first as ScanOperation).request)
    case RequestKind.ttl:
      return writeReadKeys(writer, [(first as TtlOperation).request])
    case RequestKind.watch:
      return writeWatchRequest(writer, (first as WatchOperation).request)
    case RequestKind.validate:
    case RequestKind.reserve:
    case RequestKind.pin:
    case RequestKind.pinnedRead:
    case RequestKind.archive:
      return void writer.raw((first as ValidateOperation).request.payload)
    default:
      return kind satisfies never
  }
}

export function readQueryResults(reader: Reader, kind: QueryKind, from: NodeId): QueryResults {
  switch (kind) {
    case RequestKind.read: {
      // If the values are large, the reply may contain fewer results than were requested.
      const values: (KeyResult | undefined)[] = Array.from({ length: reader.count(1) }, () => readReadResult(reader))
      const index = reader.varint()
      if (reader.remaining > 0)
        for (const value of values) if (value !== undefined) value.isPermanent = reader.u8() === 1
      return { values, index }
    }
    case RequestKind.scan: {
      const page = readScanPage(reader)
      return { values: [page], index: page.appliedIndex }
    }
    case RequestKind.ttl: {
      const { leftMs, appliedIndex } = readTimeLeft(reader)
      return { values: [leftMs], index: appliedIndex }
    }
    case RequestKind.watch:
      return { values: [readWatchPage(reader)], index: null }
    case RequestKind.validate:
      return { values: [readVerdict(reader)], index: null }
    case RequestKind.reserve:
      return { values: [readReservationResponse(reader)], index: null }
    case RequestKind.pin:
    case RequestKind.pinnedRead:
    case RequestKind.archive:
      return { values: [{ body: reader.raw(reader.remaining), from }], index: null }
    default:
      return kind satisfies never
  }
}
