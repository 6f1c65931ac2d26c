/**
 * Commands on keys and values.
 *
 * Keys and values are bytes. On a line they stand as text, with what would break the line or steer a terminal as in
 * JSON; with `--json`, bytes that are no text stand as `{ "base64": … }`.
 */
import { isUtf8 } from 'node:buffer'
import { asBuffer } from '../base/bytes.js'
import { InvalidArgumentError } from '../base/errors.js'
import type { KeyValue } from '../engine/kv/kv.js'
import { storeOptions, withClient, withKeys } from './client.js'
import type { Command } from './command.js'
import { countOf, timeoutOf } from './options.js'

const json = { json: 'a line of JSON for each entry' }

function toJson(bytes: Uint8Array): string | { readonly base64: string } {
  const buffer = asBuffer(bytes)
  return isUtf8(buffer) ? buffer.toString() : { base64: buffer.toString('base64') }
}

/** Control characters, and those that turn the direction of text, as escapes. */
export function printable(text: string): string {
  return text.replace(
    /[\p{Cc}\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]/gu,
    (character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, '0')}`,
  )
}

const lineOf = (bytes: Uint8Array): string => printable(asBuffer(bytes).toString())

function describe({ key, value, version, revision }: KeyValue): string {
  return JSON.stringify({ key: toJson(key), value: toJson(value), version, revision })
}

export const get: Command = {
  usage: '<key> --seeds <address>,…',
  summary: 'Prints the value of a key. Ends with 1 when there is none.',
  options: { ...storeOptions, json: 'key, value, version and revision as JSON' },
  flags: ['json'],
  arguments: 1,
  examples: ['quorate get config --seeds 127.0.0.1:7001', 'quorate get config --local ./data --json'],
  run: ([key], given) =>
    withKeys(given, async (kv) => {
      const entry = await kv.get(key!, timeoutOf(given))
      if (entry === undefined) return 1
      if (given['json']) return describe(entry)
      const value = asBuffer(entry.value)
      if (!isUtf8(value)) throw new InvalidArgumentError(`the value of ${key} is no text: --json has it as base64`)
      return value.toString()
    }),
}

export const put: Command = {
  usage: '<key> <value> --seeds <address>,…',
  summary: 'Writes a key, and prints its version.',
  options: {
    ...storeOptions,
    'ttl-ms': 'the key ends after so many milliseconds',
    'if-version': 'writes only when the key has this version; 0: when it is absent',
    json: 'its version and revision as JSON',
  },
  flags: ['json'],
  arguments: 2,
  examples: ['quorate put config \'{"debug":true}\' --seeds 127.0.0.1:7001 --if-version 0'],
  async run([key, value], given) {
    const options = { ttlMs: countOf(given, 'ttl-ms'), ifVersion: countOf(given, 'if-version'), ...timeoutOf(given) }
    const { version, revision } = await withKeys(given, (kv) => kv.put(key!, value!, options))
    return given['json'] ? JSON.stringify({ version, revision }) : `version ${version}`
  },
}

export const remove: Command = {
  usage: '<key> --seeds <address>,…',
  summary: 'Deletes a key. Ends with 1 when there was none.',
  options: storeOptions,
  arguments: 1,
  examples: ['quorate delete config --seeds 127.0.0.1:7001'],
  run: ([key], given) =>
    withKeys(given, async (kv) => ((await kv.delete(key!, timeoutOf(given))).deleted ? 'deleted' : 1)),
}

export const scan: Command = {
  usage: '[<prefix>] --seeds <address>,…',
  summary: 'Prints the keys that begin so with their values, a tab between them, in the order of the keys.',
  options: { ...storeOptions, limit: 'at most so many', keys: 'without the values', ...json },
  flags: ['keys', 'json'],
  arguments: 0,
  more: 1,
  examples: ['quorate scan users/ --seeds 127.0.0.1:7001 --limit 10', 'quorate scan --local ./data --keys'],
  async run([prefix = ''], given, print) {
    const keysOnly = given['keys'] !== undefined
    const options = { prefix, limit: countOf(given, 'limit'), keysOnly, ...timeoutOf(given) }
    await withKeys(given, async (kv) => {
      for await (const entry of kv.scan(options)) {
        const { key, value } = entry
        if (given['json']) await print(keysOnly ? JSON.stringify(toJson(key)) : describe(entry))
        else await print(keysOnly ? lineOf(key) : `${lineOf(key)}\t${lineOf(value)}`)
      }
    })
    return 0
  },
}

export const watch: Command = {
  usage: '[<prefix>] --seeds <address>,…',
  summary: 'Prints each write of the keys that begin so as it happens, until it is ended.',
  options: { seeds: storeOptions.seeds, ...json },
  flags: ['json'],
  arguments: 0,
  more: 1,
  examples: ['quorate watch users/ --seeds 127.0.0.1:7001'],
  run: ([prefix = ''], given, print) =>
    withClient(given, async ({ kv }) => {
      for await (const event of kv.watch({ prefix })) {
        if (event.type === 'bookmark') continue
        const { type, key, revision } = event
        if (given['json']) {
          const value = event.type === 'put' ? { value: toJson(event.value), version: event.version } : {}
          await print(JSON.stringify({ type, key: toJson(key), ...value, revision }))
        } else await print(`${type}\t${lineOf(key)}${event.type === 'put' ? `\t${lineOf(event.value)}` : ''}`)
      }
      return 0
    }),
}
