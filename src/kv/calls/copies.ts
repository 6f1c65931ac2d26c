/** Copies the buffers that callers pass. It has few imports, because the package's entry point loads it. */
import { Buffer } from 'node:buffer'
import { copyOf, isBytes, toBytes } from '../../base/bytes.js'
import { InvalidArgumentError } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import type { ReadResult } from '../../protocol/messages/kv-protocol.js'
import type { KeyLike, KeyValue, ValueLike } from '../kv.js'

/** Copies the bytes of a key, value or range bound. The caller may reuse its buffer while a retry still needs them. */
export function copyBytes(input: KeyLike | ValueLike, what: string): Buffer {
  if (typeof input !== 'string') {
    if (isBytes(input)) return copyOf(toBytes(input))
    throw new InvalidArgumentError(`Expected ${what} of type string or Uint8Array, got ${describe(input)}`)
  }
  // A lone surrogate has no UTF-8 encoding, so different strings would map to the same bytes.
  if (!input.isWellFormed())
    throw new InvalidArgumentError(
      `Expected ${what} of well-formed Unicode, got a string with half of a surrogate pair`,
    )
  return Buffer.from(input)
}

/** Copies bytes, so that the caller cannot change them any more. Any other input is returned unchanged. */
export function copy<Input extends ValueLike | undefined>(input: Input): Input {
  return isBytes(input) ? (Buffer.from(toBytes(input)) as Uint8Array as Input) : input
}

/** Copies the value of a read, which is a view of a frame that contains many others. */
export function toKeyValue(key: Uint8Array, result: ReadResult | undefined): KeyValue | undefined {
  return result && { key, value: copyOf(result.value), version: result.version, revision: result.revision }
}

/** Returns a lower bound on the size of a key or value, without encoding it. It is 0 for any other input. */
export function leastBytesOf(input: unknown): number {
  if (typeof input === 'string') return input.length
  return isBytes(input) ? input.byteLength : 0
}
