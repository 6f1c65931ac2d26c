/** Encodes the pairs that a reduce emits: as lines of text, TSV or JSON, or in binary. */
import { isBytes } from '../../base/bytes.js'
import { InvalidArgumentError } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import type { OutputFormat } from '../api/data-formats.js'
import type { AnyJob, JobKey } from '../api/job.js'
import { keyTooLarge, maxKeyBytes } from '../shuffle/buffered-pairs.js'
import { ByteBuilder } from '../util/byte-builder.js'
import { asText, rejectOpaqueObject, writeValue } from '../util/value-codec.js'
import type { TaskCounters } from './task-counters.js'
import type { TaskOutput } from './task-output.js'

export type Emit = (key: JobKey, value: unknown) => void

function checkKey(job: AnyJob, key: JobKey): void {
  if ((job.keys === 'bytes') !== isBytes(key) || (typeof key !== 'string' && !isBytes(key))) {
    throw new InvalidArgumentError(
      `emit: the key must be ${job.keys === 'bytes' ? 'bytes' : 'a string'}, got ${describe(key)}`,
      'INVALID_KEY',
    )
  }
}

export function lineWriter(
  job: AnyJob,
  output: TaskOutput,
  kind: Exclude<OutputFormat, 'pairs'>,
  counters: TaskCounters,
): Emit {
  const toJson = jsonWriter((text) => counters.warn(text))
  const format = job.format?.bind(job)
  return (key, value) => {
    checkKey(job, key)
    const { builder } = output
    if (format !== undefined) {
      const formatted = format(key, value)
      if (typeof formatted === 'string') builder.utf8(formatted)
      else if (isBytes(formatted)) builder.raw(formatted)
      else throw new InvalidArgumentError(`format() must return a string or bytes, got ${describe(formatted)}`)
    } else if (kind === 'json') {
      builder.utf8(`${toJson(key, { key: asText(key), value: isBytes(value) ? asText(value) : value })}\n`)
    } else {
      const isTable = kind === 'tsv'
      const write = (text: string | Uint8Array): void => {
        if (isTable) builder.utf8(escapeCell(asText(text)))
        else if (typeof text === 'string') builder.utf8(text)
        else builder.raw(text)
      }
      write(key)
      builder.byte(isTable ? 0x09 : 0x20)
      write(typeof value === 'string' || isBytes(value) ? value : toJson(key, value))
      builder.byte(0x0a)
    }
    output.endPair()
  }
}

/** Escapes the characters that would end a TSV cell or line, with backslashes as databases do. */
function escapeCell(text: string): string {
  return /[\t\n\r\\]/.test(text) ? text.replace(/[\t\n\r\\]/g, (found) => cellEscapes[found] as string) : text
}

const cellEscapes: Readonly<Record<string, string>> = { '\t': '\\t', '\n': '\\n', '\r': '\\r', '\\': '\\\\' }

/** Returns a function that serializes a key's value as JSON. It warns once if a number is not finite. */
export function jsonWriter(warn: (text: string) => void): (key: JobKey, value: unknown) => string {
  let hasWarned = false
  const check = (key: JobKey, part: unknown): unknown => {
    rejectOpaqueObject(part)
    if (typeof part === 'number' && !Number.isFinite(part) && !hasWarned) {
      hasWarned = true
      warn(`Key ${JSON.stringify(asText(key))}: ${part} is written as null`)
    }
    return part
  }
  return (key, value) =>
    typeof value === 'object'
      ? JSON.stringify(value, (_name, part) => check(key, part))
      : (JSON.stringify(check(key, value)) ?? 'null')
}

/** Writes pairs for the store or an array, each as `keyLength varint, key, valueLength varint, MessagePack`. */
export function pairWriter(job: AnyJob, output: TaskOutput): Emit {
  const scratch = new ByteBuilder()
  return (key, value) => {
    checkKey(job, key)
    const { builder } = output
    scratch.reset()
    if (typeof key === 'string') scratch.utf8(key)
    else scratch.raw(key)
    if (scratch.length > maxKeyBytes) throw keyTooLarge()
    builder.varint(scratch.length)
    builder.raw(scratch.view())
    writeValue(builder, value)
    output.endPair()
  }
}
