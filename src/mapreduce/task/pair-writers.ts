/**
 * Encodes the pairs that a reduce emits: as lines of text, TSV or JSON, or in binary.
 *
 * Invariant: a pair that the format cannot carry is refused before any part of it is written.
 */

import { fromLatin1, isBytes, toLatin1 } from '../../base/bytes.js'
import { InvalidArgumentError } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import { jsonText } from '../../base/values/json-text.js'
import { exactText, quote, RawText } from '../../base/values/raw-text.js'
import { checkValue, checkWellFormed, isByteArray } from '../../base/values/value-check.js'
import { formatValue, writeValue } from '../../base/values/value-codec.js'
import type { ViewFormat } from '../../view/format.js'
import type { OutputFormat } from '../api/data-formats.js'
import type { AnyJob, JobKey } from '../api/job.js'
import { keyTooLarge, maxKeyBytes } from '../shuffle/buffered-pairs.js'
import { requireKey } from '../shuffle/map-buffer.js'
import type { TaskOutput } from './task-output.js'

export type Emit = (key: JobKey, value: unknown) => void

type LineFormat = Exclude<OutputFormat, 'pairs'>
type Text = string | Uint8Array

/** Writes pairs as lines into the output of a task. */
export function lineWriter(job: AnyJob, output: TaskOutput, kind: LineFormat): Emit {
  const format = lineFormatter(job, kind, (text) => output.write(text))
  return (key, value) => {
    format(key, value)
    output.endPair()
  }
}

/** Returns a function that formats a pair as a line, which it passes to `write` in one or more pieces. */
export function lineFormatter(job: AnyJob, kind: LineFormat, write: (text: Text) => unknown): Emit {
  const bytesAsKeys = job.keys === 'bytes'
  return (key, value) => {
    requireKey(key, bytesAsKeys)
    if (job.format !== undefined) write(checkFormatted(job.format(key, value), key))
    else if (kind === 'json') {
      const json = jsonText(isByteArray(value) ? jsonString(value, 'value', key) : value, key)
      write(`{"key":${JSON.stringify(jsonString(key, 'key', key))},"value":${json}}\n`)
    } else {
      const text = formatValue(value, key)
      const isTable = kind === 'tsv'
      write(isTable ? escapeCell(key) : key)
      write(isTable ? '\t' : ' ')
      write(isTable ? escapeCell(text) : text)
      write('\n')
    }
  }
}

function checkFormatted(line: unknown, key: JobKey): Text {
  if (typeof line === 'string') return checkWellFormed(line, 'the formatted line', key)
  if (isByteArray(line)) return line
  throw new InvalidArgumentError(`format() must return a string or bytes, got ${describe(line)}`)
}

/** Converts a key or a value to the string that JSON writes for it. */
function jsonString(text: Text, part: 'key' | 'value', key: JobKey): string {
  const exact = typeof text === 'string' ? text : exactText(text)
  if (typeof exact === 'string') return exact
  throw new InvalidArgumentError(
    `${part === 'key' ? '' : 'value of '}key ${quote(key)} is not UTF-8, which JSON cannot represent: ` +
      "convert it to base64, or use `format: 'tsv'`",
    part === 'key' ? 'INVALID_KEY' : 'INVALID_VALUE',
  )
}

/** Escapes the characters that would end a TSV cell or line, with backslashes as databases do. */
export function escapeCell(text: string): string
export function escapeCell(text: Text): Text
export function escapeCell(text: Text): Text {
  if (isBytes(text)) return fromLatin1(escapeCell(toLatin1(text)))
  return /[\t\n\r\\]/.test(text) ? text.replace(/[\t\n\r\\]/g, (found) => cellEscapes[found] as string) : text
}

const cellEscapes: Readonly<Record<string, string>> = { '\t': '\\t', '\n': '\\n', '\r': '\\r', '\\': '\\\\' }

/** Writes pairs for the store, an array or the next job, each as `keyLength varint, key, valueLength varint, value`. */
export function pairWriter(job: Pick<AnyJob, 'keys'>, output: TaskOutput): Emit {
  const { builder } = output
  return (key, value) => {
    requireKey(key, job.keys === 'bytes')
    if (key instanceof RawText) throw notAString(key, 'INVALID_KEY')
    if (value instanceof RawText) throw notAString(value, 'INVALID_VALUE')
    checkValue(value, 'binary', key)
    const start = builder.length
    builder.byte(0)
    if (typeof key === 'string') builder.utf8(key)
    else builder.raw(key)
    if (builder.length - start - 1 > maxKeyBytes) {
      builder.truncate(start)
      throw keyTooLarge()
    }
    builder.prefixLength(start)
    writeValue(builder, value)
    output.endPair()
  }
}

/**
 * Writes pairs as the keys and values that a view would store. A single part needs no array. `partsOf` returns the
 * composite key of a value, if the job's values determine their keys.
 */
export function entryWriter(
  format: ViewFormat<unknown, unknown>,
  output: TaskOutput,
  partsOf: ((value: unknown) => unknown[]) | undefined,
): Emit {
  const write = pairWriter({ keys: format.hasParts ? 'bytes' : 'text' }, output)
  const toParts = (key: JobKey, value: unknown): unknown[] => {
    if (partsOf !== undefined) return partsOf(value)
    if (typeof key === 'string' && /^(?:\[["\d].*\]|\{".*\})$/.test(key))
      throw new InvalidArgumentError(
        `the key ${quote(key)} looks like JSON, and the view has composite keys: in reduce, call ` +
          'emit(JSON.parse(key), value) for several parts, or emit([key], value) to store this text as one part',
        'INVALID_KEY',
      )
    return Array.isArray(key) ? key : [key]
  }
  return (key, value) => {
    if (key instanceof RawText) throw notAString(key, 'INVALID_KEY')
    if (value instanceof RawText) throw notAString(value, 'INVALID_VALUE')
    write(format.keyOf(format.hasParts ? toParts(key, value) : key), format.encode(value))
  }
}

function notAString(text: RawText, code: 'INVALID_KEY' | 'INVALID_VALUE'): InvalidArgumentError {
  return new InvalidArgumentError(
    `${quote(text)} is not UTF-8, and this output holds strings: specify the input's encoding, as in ` +
      "`encoding: 'windows-1252'`, or use toFolder, which keeps the bytes",
    code,
  )
}
