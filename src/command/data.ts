/**
 * The commands that read and write keys: `get`, `put`, `delete`, `scan` and `watch`.
 *
 * Keys and values are bytes. In line output they are printed as text, with JSON-style escapes for characters that would
 * break the line or control a terminal. With `--json`, bytes that are not valid UTF-8 are printed as `{ "base64": … }`.
 */

import { isUtf8 } from 'node:buffer'
import { asBuffer } from '../base/bytes.js'
import { InvalidArgumentError } from '../base/errors.js'
import { withoutUndefined } from '../base/options/options.js'
import { printable } from '../base/printable.js'
import type { KeyValue } from '../kv/kv.js'
import { defaultLimits } from '../protocol/limits.js'
import { checkStoreOptions, clusterOptions, storeOptions, withClient, withKv } from './client.js'
import type { Command } from './command.js'
import { integerOption, timeoutOf } from './options.js'

const json = { json: 'print one line of JSON for each entry' }

export function toJson(bytes: Uint8Array): string | { readonly base64: string } {
  const buffer = asBuffer(bytes)
  return isUtf8(buffer) ? buffer.toString() : { base64: buffer.toString('base64') }
}

const lineOf = (bytes: Uint8Array): string => printable(asBuffer(bytes).toString())

function describe({ key, value, version, revision }: KeyValue): string {
  return JSON.stringify({ key: toJson(key), value: toJson(value), version, revision })
}

export const get: Command = {
  usage: '<key> --seeds <address>,…',
  summary: 'Prints the value of a key. Exits with 1 if the key does not exist.',
  options: { ...storeOptions, json: 'print the key, value, version and revision as JSON' },
  flags: ['json'],
  arguments: 1,
  examples: ['quorate get config --seeds 127.0.0.1:7001', 'quorate get config --local ./data --json'],
  run: ([key], cliOptions) =>
    withKv(cliOptions, async (kv) => {
      const entry = await kv.get(key!, timeoutOf(cliOptions))
      if (entry === undefined) return 1
      if (cliOptions['json']) return describe(entry)
      const value = asBuffer(entry.value)
      if (!isUtf8(value))
        throw new InvalidArgumentError(`The value of "${key}" is not UTF-8 text: use --json to get it as base64`)
      return value.toString()
    }),
}

export const put: Command = {
  usage: '<key> <value or -> --seeds <address>,…',
  summary: 'Writes a key and prints its new version. The value - stands for the bytes of standard input.',
  options: {
    ...storeOptions,
    'ttl-ms': 'expire the key after this many milliseconds',
    'if-version': 'write only if the key has this version; 0 means that the key must not exist',
    json: 'print the version and revision as JSON',
  },
  flags: ['json'],
  arguments: 2,
  examples: [
    'quorate put config \'{"debug":true}\' --seeds 127.0.0.1:7001 --if-version 0',
    'quorate put logo - --local ./data <logo.png',
  ],
  async run([key, value], cliOptions) {
    const options = withoutUndefined({
      ttlMs: integerOption(cliOptions, 'ttl-ms'),
      ifVersion: integerOption(cliOptions, 'if-version'),
      ...timeoutOf(cliOptions),
    })
    checkStoreOptions(cliOptions)
    // The input is read first, because the command that writes it may have the same local store open.
    const content = value === '-' ? await readValue() : value!
    const { version, revision } = await withKv(cliOptions, (kv) => kv.put(key!, content, options))
    return cliOptions['json'] ? JSON.stringify({ version, revision }) : `version ${version}`
  },
}

async function readValue(): Promise<Buffer> {
  const { maxValueBytes } = defaultLimits
  const chunks: Buffer[] = []
  let bytes = 0
  for await (const chunk of process.stdin as AsyncIterable<Buffer>) {
    bytes += chunk.length
    if (bytes > maxValueBytes)
      throw new InvalidArgumentError(
        `Standard input has more than ${maxValueBytes} bytes, which is the limit for a value`,
        'VALUE_TOO_LARGE',
      )
    chunks.push(chunk)
  }
  return Buffer.concat(chunks)
}

export const remove: Command = {
  usage: '<key> --seeds <address>,…',
  summary: 'Deletes a key. Exits with 1 if the key did not exist.',
  options: storeOptions,
  arguments: 1,
  examples: ['quorate delete config --seeds 127.0.0.1:7001'],
  run: ([key], cliOptions) =>
    withKv(cliOptions, async (kv) => ((await kv.delete(key!, timeoutOf(cliOptions))).deleted ? 'deleted' : 1)),
}

export const scan: Command = {
  usage: '[<prefix>] --seeds <address>,…',
  summary: 'Prints the keys with a prefix and their values, separated by a tab, in key order.',
  options: {
    ...storeOptions,
    limit: 'print at most this many entries',
    reverse: 'start with the last key',
    keys: 'print only the keys',
    ...json,
  },
  flags: ['reverse', 'keys', 'json'],
  arguments: 0,
  more: 1,
  examples: ['quorate scan users/ --seeds 127.0.0.1:7001 --limit 10', 'quorate scan --local ./data --keys'],
  async run([prefix = ''], cliOptions, print) {
    const keysOnly = cliOptions['keys'] !== undefined
    const reverse = cliOptions['reverse'] !== undefined
    const options = { prefix, limit: integerOption(cliOptions, 'limit'), reverse, keysOnly, ...timeoutOf(cliOptions) }
    await withKv(cliOptions, async (kv) => {
      for await (const entry of kv.scan(options)) {
        const { key, value } = entry
        if (cliOptions['json']) await print(keysOnly ? JSON.stringify(toJson(key)) : describe(entry))
        else await print(keysOnly ? lineOf(key) : `${lineOf(key)}\t${lineOf(value)}`)
      }
    })
    return 0
  },
}

export const watch: Command = {
  usage: '[<prefix>] --seeds <address>,…',
  summary: 'Prints each change to the keys with a prefix as it happens, until interrupted.',
  options: { ...clusterOptions, ...json },
  flags: ['json'],
  arguments: 0,
  more: 1,
  examples: ['quorate watch users/ --seeds 127.0.0.1:7001'],
  run: ([prefix = ''], cliOptions, print) =>
    withClient(cliOptions, async ({ kv }) => {
      for await (const event of kv.watch({ prefix })) {
        if (event.type === 'bookmark') continue
        const { type, key, revision } = event
        if (cliOptions['json']) {
          const value = event.type === 'put' ? { value: toJson(event.value), version: event.version } : {}
          await print(JSON.stringify({ type, key: toJson(key), ...value, revision }))
        } else await print(`${type}\t${lineOf(key)}${event.type === 'put' ? `\t${lineOf(event.value)}` : ''}`)
      }
      return 0
    }),
}
