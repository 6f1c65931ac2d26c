/**
 * `quorate export` writes the application's keys as JSON Lines. It reads a prefix from a snapshot. For the whole
 * store, or after the loss of the snapshot, it converts a backup as that arrives.
 *
 * Invariants:
 * 1. A file is complete or absent (backup.ts). A stream that was cut short ends inside a line, so no reader accepts it.
 * 2. Memory use is bounded by a few blocks of entries.
 */

import { stat } from 'node:fs/promises'
import { PassThrough, type Writable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import type { WriteStream } from 'node:tty'
import { keyVariableIn } from '../../backup/archive/settings.js'
import { readBackup } from '../../backup/format.js'
import { commonLength, toLatin1 } from '../../base/bytes.js'
import { InvalidArgumentError } from '../../base/errors.js'
import { printableLines } from '../../base/printable.js'
import { systemRuntime } from '../../base/runtime.js'
import { signalOf, unlessAborted } from '../../base/signals.js'
import type { WaitOptions } from '../../kv/kv.js'
import type { OpenSnapshot } from '../../kv/snapshots/open-snapshot.js'
import type { SavedEntry } from '../../protocol/entries/saved-entry.js'
import { isCatalogName, ownPrefix } from '../../protocol/keys/reserved-keys.js'
import { defaultLimits } from '../../protocol/limits.js'
import { isAttemptKey } from '../../queue/records.js'
import { chunksOf } from '../../view/chunks.js'
import { describeView } from '../../view/indexes/catalog.js'
import { viewPrefixOf } from '../../view/indexes/index-layout.js'
import type { Store } from '../../view/store.js'
import { backUp, isStandardOutput, writeOutput } from '../backup.js'
import { checkStoreOptions, storeOptions, withKv } from '../client.js'
import type { Command } from '../command.js'
import { type CliOptions, timeoutOf } from '../options.js'
import { countOf, showProgress, warn } from '../terminal.js'
import { formatEntry, isOwnKey } from './entry-lines.js'

export const exportKeys: Command = {
  usage: '<file or -> --seeds <address>,…',
  options: {
    ...storeOptions,
    prefix: 'export only the keys with this prefix',
    unencrypted: 'confirm clear text, if QUORATE_ARCHIVE_KEY is set',
  },
  flags: ['unencrypted'],
  arguments: 1,
  examples: [
    'quorate export users.jsonl --prefix users/ --seeds 127.0.0.1:7001',
    'quorate export - --local ./data | jq -r .key',
  ],
  async run([file], cliOptions) {
    checkStoreOptions(cliOptions)
    const variable = keyVariableIn(process.env)
    if (variable !== undefined && !cliOptions['unencrypted'])
      throw new InvalidArgumentError(`${variable} is set, but an export is clear text: pass --unencrypted to confirm`)
    const prefix = Buffer.from(cliOptions['prefix'] ?? '')
    if (isOwnKey(prefix))
      throw new InvalidArgumentError(`The keys under ${ownPrefix} are never exported: use quorate scan to see them`)
    // The range of a snapshot cannot be longer than a key.
    const prefersSnapshot = prefix.length > 0 && prefix.length <= defaultLimits.maxKeyBytes
    return exportTo(file!, prefix, cliOptions, prefersSnapshot).catch(async (error) => {
      if (error?.code !== 'SNAPSHOT_LOST' || (await isStream(file!))) throw error
      warn('export', 'the snapshot was lost, so the export starts again from a backup')
      return exportTo(file!, prefix, cliOptions, false)
    })
  },
}

/** What has been written to a stream cannot be taken back. */
async function isStream(file: string): Promise<boolean> {
  const found = await stat(file).catch(() => undefined)
  return file === '-' || found?.isFile() === false || isStandardOutput(found)
}

async function exportTo(file: string, prefix: Buffer, cliOptions: CliOptions, prefersSnapshot: boolean) {
  const timeout = timeoutOf(cliOptions)
  const selection = new Selection(prefix)
  const { isStandard } = await writeOutput(file, 'export', async (writable, signal) => {
    const write = (blocks: Blocks) => pipeline(textOf(blocks, selection, writable), writable, { signal })
    const fromSnapshot = async (kv: Store) => {
      const whole = signalOf({ ...timeout, signal }, systemRuntime, 'The export did not finish')
      await write(snapshotBlocks(kv, prefix, selection, { signal: whole.signal })).finally(whole.release)
    }
    if (prefersSnapshot) return unlessAborted(withKv(cliOptions, fromSnapshot), signal)
    const backup = new PassThrough()
    const reading = backUp(cliOptions, backup, { ...timeout, signal, encryptionKey: false }, 'backupUnrecorded').catch(
      (error) => void backup.destroy(error),
    )
    try {
      await write(backupBlocks(backup))
    } finally {
      backup.destroy()
      await reading
    }
  }).finally(() => showProgress(''))
  for (const warning of selection.warnings()) warn('export', warning)
  return isStandard ? 0 : `${file}: ${countOf(selection.keys, 'key')} exported`
}

type Blocks = AsyncIterable<readonly SavedEntry[]>

const blockBytes = 256 * 1024

async function* backupBlocks(backup: AsyncIterable<Uint8Array>): Blocks {
  for await (const block of readBackup(backup)) if (block.kind === 'entries') yield block.entries
}

async function* snapshotBlocks(kv: Store, prefix: Buffer, selection: Selection, wait: WaitOptions): Blocks {
  const { indexedViewsIn } = await import('../../view/indexes/stored-indexes.js')
  await using snapshot = (await kv.snapshot({ prefix, ...wait })) as OpenSnapshot
  for (const view of (await indexedViewsIn(kv, { prefix }, wait)).keys()) selection.noteIndexes(view)
  for await (const entries of chunksOf(
    snapshot.scan(wait),
    blockBytes,
    ({ key, value }) => key.length + value.length,
  )) {
    const keys = entries.map(({ key }) => key)
    yield (await snapshot.expiries(keys, wait)).map((found, at) => {
      const { ttlMs, isLeased } = found!
      return { ...entries[at]!, expiry: isLeased ? 'lease' : Number.isFinite(ttlMs) ? ttlMs : undefined }
    })
  }
}

async function* textOf(blocks: Blocks, selection: Selection, writable: Writable) {
  const isTerminal = (writable as WriteStream).isTTY
  // The end of the latest line is held back until more follows, or the source has proved to be complete.
  let held = ''
  for await (const entries of blocks) {
    const text = entries.map((entry) => selection.lineOf(entry)).join('')
    if (isTerminal) yield printableLines(text)
    else {
      showProgress(`${countOf(selection.keys, 'key')} exported`)
      if (text === '') continue
      yield held + text.slice(0, -2)
      held = text.slice(-2)
    }
  }
  yield held
}

/** Decides which entries are exported, and remembers what the user should know about the others. */
class Selection {
  readonly #prefix: Buffer
  readonly #indexedViews = new Set<string>()
  #leasedKeys = 0
  keys = 0

  constructor(prefix: Buffer) {
    this.#prefix = prefix
  }

  /** Returns an empty string for an entry that is not exported. */
  lineOf({ key, value, expiry }: SavedEntry): string {
    const prefix = this.#prefix
    if (isOwnKey(key)) {
      const name = toLatin1(key)
      if (isCatalogName(name)) this.noteIndexes(viewPrefixOf(name))
      return ''
    }
    // A TTL of 0 has run out, although the key has not been deleted yet.
    if (commonLength(key, prefix) < prefix.length || expiry === 0) return ''
    if (typeof expiry === 'number' && isAttemptKey(toLatin1(key))) return ''
    if (expiry === 'lease') {
      this.#leasedKeys++
      return ''
    }
    this.keys++
    return `${formatEntry({ key, value, ttlMs: expiry })}\n`
  }

  noteIndexes(view: string): void {
    const prefix = toLatin1(this.#prefix)
    if (view.startsWith(prefix) || prefix.startsWith(view)) this.#indexedViews.add(describeView(view))
  }

  warnings(): string[] {
    return [
      ...(this.#leasedKeys === 0 ? [] : [`omitted ${countOf(this.#leasedKeys, 'key')} attached to a lease`]),
      ...[...this.#indexedViews].map(
        (view) => `omitted the indexes of ${view}: call buildIndexes() on it after an import`,
      ),
    ]
  }
}
