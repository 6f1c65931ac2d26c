/**
 * Encodes and decodes the errors of request handlers. The class, code, message and `retryable` flag are preserved, but
 * the stack trace never leaves its node.
 *
 * Invariants:
 * 1. A QuorateError is decoded as its original class. The exception is ConditionFailedError, which becomes a plain
 *    QuorateError because its version and revision are not sent.
 * 2. Any other error is decoded with the code `INTERNAL`.
 * 3. The code and the message are limited in length.
 */
import {
  ClosedError,
  CorruptionError,
  InvalidArgumentError,
  NoSpaceError,
  OutcomeUnknownError,
  OverloadedError,
  QuorateError,
  RefusedError,
  UnavailableError,
} from '../../base/errors.js'
import type { Address } from '../transport.js'
import type { FrameReader } from './frame.js'

export const maxCodeBytes = 64
export const maxErrorTextBytes = 1024

/** Identifies the class of an error. The values are part of the wire format. */
const ErrorKind = {
  other: 0,
  invalidArgument: 1,
  unavailable: 2,
  overloaded: 3,
  outcomeUnknown: 4,
  refused: 5,
  corruption: 6,
} as const

/** Replaces the characters of an untrusted string that are not printable ASCII, so that it is safe in a message. */
export function printable(text: string): string {
  return text.replace(/[^ -~]/g, '?')
}

/** Returns the kind, code and `retryable` flag with which an error is sent. */
export function describeError(error: unknown): [kind: number, code: string, retryable: boolean] {
  if (!(error instanceof QuorateError)) return [ErrorKind.other, 'INTERNAL', false]
  // This node is closed, but the requester's node is not. The requester should retry on another node.
  if (error instanceof ClosedError) return [ErrorKind.unavailable, 'UNAVAILABLE', true]
  let kind: number = ErrorKind.other
  if (error instanceof InvalidArgumentError) kind = ErrorKind.invalidArgument
  else if (error instanceof UnavailableError) kind = ErrorKind.unavailable
  else if (error instanceof OverloadedError) kind = ErrorKind.overloaded
  else if (error instanceof OutcomeUnknownError) kind = ErrorKind.outcomeUnknown
  else if (error instanceof RefusedError) kind = ErrorKind.refused
  else if (error instanceof CorruptionError) kind = ErrorKind.corruption
  return [kind, error.code, error.retryable]
}

export function readError(reader: FrameReader, from: Address): QuorateError {
  const kind = reader.u8()
  const retryable = reader.u8() === 1
  const code = printable(reader.latin1(maxCodeBytes)) || 'INTERNAL'
  const message = `${reader.utf8(maxErrorTextBytes)} (${from})`
  reader.end()
  switch (kind) {
    case ErrorKind.invalidArgument:
      return new InvalidArgumentError(message, code)
    case ErrorKind.unavailable:
      return new UnavailableError(message, code)
    case ErrorKind.overloaded:
      return new OverloadedError(message)
    case ErrorKind.outcomeUnknown:
      return new OutcomeUnknownError(message)
    case ErrorKind.refused:
      return new RefusedError(code, message)
    case ErrorKind.corruption:
      return new CorruptionError(message, code)
    default:
      return code === 'NO_SPACE' ? new NoSpaceError(message) : new QuorateError(code, message, retryable)
  }
}
