/**
 * The commands that read and write keys: `get`, `put`, `delete`, `scan` and `watch`.
 *
 * Keys and values are bytes. In line output, keys have the notation of key-notation.ts, and values are text with
 * JSON-style escapes for characters that would break the line or control a terminal. With `--json`, bytes that are not
 * valid UTF-8 are printed as `{ "base64": … }`.
 *
 * Invariant: without `--parts`, an argument is the key that consists of its text. `put` refuses one that names
 * another key with `--parts`, because it would report success for the wrong key.
 */

import { isUtf8 } from 'node:buffer'
import { asBuffer } from '../base/bytes.js'
import { InvalidArgumentError } from '../base/errors.js'
import { withoutUndefined } from '../base/options/options.js'
import { printable, shellWord } from '../base/printable.js'
import type { KeyLike, KeyValue } from '../kv/kv.js'
import { defaultLimits } from '../protocol/limits.js'
import { checkStoreOptions, clusterOptions, storeOptions, withClient, withKv } from './client.js'
import type { Command } from './command.js'
import { formatKey, isNotation, isOtherKey, parseKey, parsePrefix } from './key-notation.js'
import { type CliOptions, integerOption, timeoutOf } from './options.js'
import { warn } from './terminal.js'

const json = { json: 'print one line of JSON for each entry' }
const keyParts = { parts: 'read the key as scan prints it, such as orders/["ada",10] for a composite key' }
const prefixParts = { parts: 'read the prefix as keys are printed, such as orders/["ada"] for their leading parts' }

const keyOf = (text: string, { parts }: CliOptions): KeyLike => (parts ? parseKey(text) : text)
const rangeOf = (text: string, { parts }: CliOptions) => (parts ? parsePrefix(text) : { prefix: text })

/** Called when an argument has matched no key. */
function suggestParts(command: string, text: string, { parts }: CliOptions): void {
  if (!parts && isNotation(text)) warn(command, `no key has the text ${text}: for a key as scan prints it, add --parts`)
}

function notFound(command: string, text: string, cliOptions: CliOptions): number {
  suggestParts(command, text, cliOptions)
  return 1
}

export function toJson(bytes: Uint8Array): string | { readonly base64: string } {
  const buffer = asBuffer(bytes)
  return isUtf8(buffer) ? buffer.toString() : { base64: buffer.toString('base64') }
}

const lineOf = (bytes: Uint8Array): string => printable(asBuffer(bytes).toString())

/** `key` has the exact bytes. A key that line output shows otherwise also gets that form, for people and `--parts`. */
function keyFields(bytes: Uint8Array): object {
  const [key, printedKey] = [toJson(bytes), formatKey(bytes)]
  return key === printedKey ? { key } : { key, printedKey }
}

function describe({ key, value, version, revision }: KeyValue): string {
  return JSON.stringify({ ...keyFields(key), value: toJson(value), version, revision })
}

export const get: Command = {
  usage: '<key> --seeds <address>,…',
  options: { ...storeOptions, ...keyParts, json: 'print the key, value, version and revision as JSON' },
  flags: ['parts', 'json'],
  arguments: 1,
  examples: [
    'quorate get config --seeds 127.0.0.1:7001',
    'quorate get config --local ./data --json',
    `quorate get --parts 'orders/["ada",10]' --local ./data`,
  ],
  async run([text], cliOptions) {
    const key = keyOf(text!, cliOptions)
    const entry = await withKv(cliOptions, (kv) => kv.get(key, timeoutOf(cliOptions)))
    if (entry === undefined) return notFound('get', text!, cliOptions)
    if (cliOptions['json']) return describe(entry)
    const value = asBuffer(entry.value)
    if (!isUtf8(value))
      throw new InvalidArgumentError(
        `The value of ${formatKey(entry.key)} is not UTF-8 text: use --json to get it as base64`,
      )
    return value.toString()
  },
}

function rethrowWithFlags(error: unknown): never {
  if (!(error instanceof InvalidArgumentError && error.code === 'EXPIRY_REQUIRED')) throw error
  throw new InvalidArgumentError(
    'The key expires, so --if-version needs --keep-expiry, a new --ttl-ms, or --ttl-ms Infinity to make the key permanent',
    error.code,
  )
}

export const put: Command = {
  usage: '<key> <value or -> --seeds <address>,…',
  options: {
    ...storeOptions,
    ...keyParts,
    'ttl-ms': 'expire the key after this many milliseconds, or never if this is Infinity',
    'keep-expiry': 'leave the expiry of an existing key as it is',
    'if-version': 'write only if the key has this version; 0 means that the key must not exist',
    json: 'print the version and revision as JSON',
  },
  flags: ['parts', 'keep-expiry', 'json'],
  arguments: 2,
  examples: [
    'quorate put config \'{"debug":true}\' --seeds 127.0.0.1:7001 --if-version 0',
    'quorate put logo - --local ./data <logo.png',
  ],
  async run([text, value], cliOptions) {
    if (!cliOptions['parts'] && isOtherKey(text!))
      throw new InvalidArgumentError(
        `${text} can be text or a key as scan prints it: add --parts, and for the text, pass ${shellWord(formatKey(Buffer.from(text!)))}`,
      )
    const key = keyOf(text!, cliOptions)
    const options = withoutUndefined({
      ttlMs: cliOptions['ttl-ms'] === 'Infinity' ? Number.POSITIVE_INFINITY : integerOption(cliOptions, 'ttl-ms'),
      keepExpiry: Boolean(cliOptions['keep-expiry']),
      ifVersion: integerOption(cliOptions, 'if-version'),
      ...timeoutOf(cliOptions),
    })
    checkStoreOptions(cliOptions)
    // The input is read first, because the command that writes it may have the same local store open.
    const content = value === '-' ? await readValue() : value!
    const { version, revision } = await withKv(cliOptions, (kv) => kv.put(key, content, options)).catch(
      rethrowWithFlags,
    )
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
  options: { ...storeOptions, ...keyParts },
  flags: ['parts'],
  arguments: 1,
  examples: [
    'quorate delete config --seeds 127.0.0.1:7001',
    `quorate delete --parts 'orders/["ada",10]' --local ./data`,
  ],
  async run([text], cliOptions) {
    const key = keyOf(text!, cliOptions)
    const { deleted } = await withKv(cliOptions, (kv) => kv.delete(key, timeoutOf(cliOptions)))
    return deleted ? 'deleted' : notFound('delete', text!, cliOptions)
  },
}

export const scan: Command = {
  usage: '[<prefix>] --seeds <address>,…',
  options: {
    ...storeOptions,
    ...prefixParts,
    limit: 'print at most this many entries',
    reverse: 'start with the last key',
    keys: 'print only the keys',
    ...json,
  },
  flags: ['parts', 'reverse', 'keys', 'json'],
  arguments: 0,
  more: 1,
  examples: [
    'quorate scan users/ --seeds 127.0.0.1:7001 --limit 10',
    'quorate scan --local ./data --keys',
    `quorate scan --parts 'orders/["ada"]' --local ./data`,
  ],
  async run([prefix = ''], cliOptions, print) {
    const keysOnly = cliOptions['keys'] !== undefined
    const reverse = cliOptions['reverse'] !== undefined
    const limit = integerOption(cliOptions, 'limit')
    const options = { ...rangeOf(prefix, cliOptions), limit, reverse, keysOnly, ...timeoutOf(cliOptions) }
    let isEmpty = limit !== 0
    await withKv(cliOptions, async (kv) => {
      for await (const entry of kv.scan(options)) {
        isEmpty = false
        const { key, value } = entry
        if (cliOptions['json']) await print(keysOnly ? JSON.stringify(toJson(key)) : describe(entry))
        else await print(keysOnly ? formatKey(key) : `${formatKey(key)}\t${lineOf(value)}`)
      }
    })
    if (isEmpty) suggestParts('scan', prefix, cliOptions)
    return 0
  },
}

export const watch: Command = {
  usage: '[<prefix>] --seeds <address>,…',
  options: { ...clusterOptions, ...prefixParts, ...json },
  flags: ['parts', 'json'],
  arguments: 0,
  more: 1,
  examples: ['quorate watch users/ --seeds 127.0.0.1:7001'],
  async run([prefix = ''], cliOptions, print) {
    const range = rangeOf(prefix, cliOptions)
    if (!cliOptions['parts'] && isOtherKey(prefix))
      warn('watch', `watching the text ${prefix}: for a prefix as scan prints it, add --parts`)
    return withClient(cliOptions, async ({ kv }) => {
      for await (const event of kv.watch(range)) {
        if (event.type === 'bookmark') continue
        const { type, key, revision } = event
        if (cliOptions['json']) {
          const value = event.type === 'put' ? { value: toJson(event.value), version: event.version } : {}
          await print(JSON.stringify({ type, ...keyFields(key), ...value, revision }))
        } else await print(`${type}\t${formatKey(key)}${event.type === 'put' ? `\t${lineOf(event.value)}` : ''}`)
      }
      return 0
    })
  },
}
