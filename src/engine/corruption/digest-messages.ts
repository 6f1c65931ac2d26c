/**
 * The request with which a node or client drives the digest of one replica, and its response
 * (docs/internals/wire-format.md).
 */
import { Reader, Writer } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'
import type { NodeId } from '../../base/node-id.js'

export const digestMethod = 'digest'
/** The number under which the group's own records, such as its log time, are listed among the shards. */
export const groupRecords = 0xffff
/** The length of a digest: a truncated SHA-256. */
export const digestBytes = 16
const maxIdLength = 128

/** The steps of a digest, in their order. `close` may come at any time. */
export const DigestStep = {
  /** Verifies the node's files by their checksums. It responds with the replica's applied index. */
  verify: 1,
  /** Holds a checkpoint of the state at the request's index or later. It responds with the checkpoint's index. */
  hold: 2,
  /** Computes the digest of the state at exactly the request's index. */
  compute: 3,
  close: 4,
} as const
export type DigestStep = (typeof DigestStep)[keyof typeof DigestStep]

export interface DigestRequest {
  /** The node that is meant. Another node may have taken over its address, and must not be counted twice. */
  readonly node: NodeId
  readonly step: DigestStep
  readonly group: number
  readonly index: number
  /** Whether to work at the on-demand rate rather than the background rate. */
  readonly isUrgent: boolean
  /** Identifies this digest of this group. */
  readonly id: string
  /** Identifies the check that the digest is part of. A node verifies its files once per check. */
  readonly checkId: string
}

export interface ShardDigest {
  readonly shard: number
  /** In hexadecimal. */
  readonly digest: string
  readonly keys: number
  /** The total length of the keys and their values. */
  readonly bytes: number
}

export interface StateDigest {
  /** In hexadecimal. It is equal on two replicas exactly if all their `shards` are. */
  readonly digest: string
  readonly keys: number
  readonly bytes: number
  /** In ascending order. A shard without any covered record is absent. */
  readonly shards: readonly ShardDigest[]
}

export interface DigestProgress {
  /** The share of the state that has been read, from 0 to 1. */
  readonly fraction: number
  /** The bytes that have been read, including those of verified files. */
  readonly bytes: number
}

/** How a replica's digest ended. `none` is never evidence that the replica is corrupt. */
export type DigestResult =
  | (StateDigest & {
      readonly outcome: 'digest'
      readonly incarnation: number
      /** Sentences about corrupt files of the node that have not made any replica corrupt. Each is reported once. */
      readonly warnings?: readonly string[]
    })
  | { readonly outcome: 'corrupt' | 'none'; readonly reason: string }

export type ReplicaDigest = { readonly node: NodeId } & DigestResult

/** `working` asks the caller to repeat the request, and `ready` to go on to the next step. */
export type DigestResponse =
  | ({ readonly outcome: 'working' } & DigestProgress)
  | { readonly outcome: 'ready'; readonly index: number }
  | DigestResult

/** The position of an outcome is its number on the wire. */
const outcomes = ['working', 'ready', 'digest', 'corrupt', 'none'] as const
const fractionScale = 10_000

export function encodeDigestRequest({ node, step, group, index, isUrgent, id, checkId }: DigestRequest): Uint8Array {
  return new Writer()
    .u8(step)
    .varint(group)
    .varint(index)
    .u8(Number(isUrgent))
    .text(node)
    .text(id)
    .text(checkId)
    .finish()
}

/** Throws CorruptionError `MALFORMED`. */
export function decodeDigestRequest(bytes: Uint8Array): DigestRequest {
  const reader = new Reader(bytes)
  const step = reader.u8() as DigestStep
  if (step < DigestStep.verify || step > DigestStep.close)
    throw new CorruptionError(`A digest request has the unknown step ${step}`, 'MALFORMED')
  const [group, index, isUrgent] = [reader.varint(), reader.varint(), reader.u8() === 1]
  const [node, id, checkId] = [reader.text(), reader.text(), reader.text()]
  reader.end()
  if (Math.max(id.length, checkId.length) > maxIdLength)
    throw new CorruptionError(`A digest request has an id of more than ${maxIdLength} characters`, 'MALFORMED')
  return { node, step, group, index, isUrgent, id, checkId }
}

export function encodeDigestResponse(response: DigestResponse): Uint8Array {
  const writer = new Writer().u8(outcomes.indexOf(response.outcome))
  if (response.outcome === 'working')
    writer.varint(Math.floor(response.fraction * fractionScale)).varint(response.bytes)
  else if (response.outcome === 'ready') writer.varint(response.index)
  else if (response.outcome === 'digest') {
    writeTotals(writer.varint(response.incarnation), response).varint(response.shards.length)
    for (const each of response.shards) writeTotals(writer.varint(each.shard), each)
    const { warnings = [] } = response
    writer.varint(warnings.length)
    for (const warning of warnings) writer.text(warning)
  } else writer.text(response.reason)
  return writer.finish()
}

/** Throws CorruptionError `MALFORMED`. */
export function decodeDigestResponse(bytes: Uint8Array): DigestResponse {
  const reader = new Reader(bytes)
  const response = readResponse(reader)
  reader.end()
  return response
}

function readResponse(reader: Reader): DigestResponse {
  const number = reader.u8()
  const outcome = outcomes[number]
  if (outcome === undefined)
    throw new CorruptionError(`A digest response has the unknown outcome ${number}`, 'MALFORMED')
  if (outcome === 'working') return { outcome, fraction: reader.varint() / fractionScale, bytes: reader.varint() }
  if (outcome === 'ready') return { outcome, index: reader.varint() }
  if (outcome !== 'digest') return { outcome, reason: reader.text() }
  const head = { outcome, incarnation: reader.varint(), ...readTotals(reader) }
  const length = reader.count(digestBytes)
  const shards = Array.from({ length }, () => ({ shard: reader.varint(), ...readTotals(reader) }))
  return { ...head, shards, warnings: Array.from({ length: reader.count() }, () => reader.text()) }
}

type Totals = Omit<ShardDigest, 'shard'>

function writeTotals(writer: Writer, { digest, keys, bytes }: Totals): Writer {
  return writer.raw(Buffer.from(digest, 'hex')).varint(keys).varint(bytes)
}

function readTotals(reader: Reader): Totals {
  return { digest: Buffer.from(reader.raw(digestBytes)).toString('hex'), keys: reader.varint(), bytes: reader.varint() }
}
