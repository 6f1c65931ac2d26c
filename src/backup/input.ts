/**
 * BackupReader reads a backup from a path, a stream, S3 or an archive, encrypted or compressed with gzip or not. A
 * restore reads it twice: first to verify it, and then to load it.
 *
 * Invariants:
 * 1. The second pass reads the source of the first. A regular file stays open between the two, so renaming another file
 *    over it has no effect. Any other input is copied during the first pass.
 * 2. An input that stalls never delays an abort.
 */

import { type FileHandle, open, stat } from 'node:fs/promises'
import { pipeline, Readable } from 'node:stream'
import { createGunzip } from 'node:zlib'
import type { EncryptionOptions, RestoreSource } from '../base/archive-types.js'
import { isBytes } from '../base/bytes.js'
import { InvalidArgumentError, messageOf } from '../base/errors.js'
import { onDemand } from '../base/on-demand.js'
import { takeOptions } from '../base/options/options.js'
import { openPipe } from '../base/pipes.js'
import { whenAborted } from '../base/signals.js'
import { isUrl } from '../base/urls.js'
import { warnOnce } from '../base/warn-once.js'
import { checkRestoreSource, keysOf } from './archive/settings.js'
import { type BackupBlock, badBackup, encryptedStart, readBackup } from './format.js'
import { backupShapes } from './option-shapes.js'
import { chunksOf, Spool } from './spool.js'

/** The path of a backup (a file, a named pipe or `/dev/stdin`), or a function that opens a stream of it. */
export type BackupInput = string | (() => AsyncIterable<Uint8Array>)

/**
 * A backup to verify or restore: a path, a stream, or a function that opens a stream. It may be compressed with gzip.
 * A stream is consumed, and closed when the call ends. A string may also be an `s3://` URL or the destination of an
 * archive, and a `RestoreSource` selects one of the archive's restore points.
 *
 * @example
 * import { createReadStream } from 'node:fs'
 *
 * await store.cluster.restore(createReadStream('./backup'))
 */
export type RestoreInput = BackupInput | AsyncIterable<Uint8Array> | RestoreSource

type Chunks = AsyncIterable<Uint8Array>

const loadArchive = onDemand(() => import('./archive/restore-point.js'))
const loadEncryption = onDemand(() => import('./encrypted-backup.js'))

/** An object with `to` is included, so that passing the option `archive` gets an error that names `from`. */
export const isSource = (input: RestoreInput): input is RestoreSource =>
  typeof input === 'object' && input !== null && !(Symbol.asyncIterator in input) && ('from' in input || 'to' in input)

export class BackupReader {
  /** The bytes that the current pass has read, after gzip and before decryption. */
  bytes = 0
  /** The id of the key, if the input is an encrypted backup. */
  keyId: string | undefined
  /** The restore point, if the input is an archive. */
  point: { readonly pointAtMs: number; readonly timelines: readonly string[] } | undefined
  readonly #input: RestoreInput
  readonly #backupId: (() => string | undefined) | undefined
  readonly #encryption: EncryptionOptions
  readonly #signal: AbortSignal
  readonly #streams: unknown[] = []
  #file: FileHandle | undefined
  #spool: Spool | undefined

  /** `backupId` returns that of a restore that has begun, and selects its point of an archive. */
  constructor(
    input: RestoreInput,
    signal: AbortSignal,
    options: EncryptionOptions = {},
    backupId?: () => string | undefined,
  ) {
    this.#input = isSource(input) ? takeOptions(backupShapes.restoreSource, input) : input
    const { encryptionKey } = options.encryptionKey === undefined && isSource(this.#input) ? this.#input : options
    this.#encryption = encryptionKey === undefined ? {} : { encryptionKey }
    this.#signal = signal
    this.#backupId = backupId
    if (typeof input !== 'string' && typeof input !== 'function' && !isSource(input)) this.#own(input)
  }

  /** The option `keepExpired` of the input, if that is a `RestoreSource`. */
  get keepExpired(): boolean | undefined {
    return isSource(this.#input) ? this.#input.keepExpired : undefined
  }

  /** Reads the backup for the first time. `isRepeated` says whether a second pass will follow. */
  async *firstPass(isRepeated: boolean): AsyncGenerator<BackupBlock, void> {
    this.#signal.throwIfAborted()
    const chunks = this.#checked(await this.#open())
    yield* this.#blocks(isRepeated && this.#file === undefined ? this.#spooled(chunks) : chunks)
  }

  async *secondPass(): AsyncGenerator<BackupBlock, void> {
    const chunks = this.#spool?.read() ?? (this.#file ? chunksOf(this.#file) : await this.#open())
    yield* this.#blocks(this.#checked(chunks))
  }

  async close(): Promise<void> {
    for (const stream of this.#streams) if (stream instanceof Readable) stream.destroy()
    await Promise.all([this.#file?.close(), this.#spool?.close()])
  }

  async #open(): Promise<Chunks> {
    const input = this.#input
    if (typeof input === 'function') return this.#own(input())
    if (typeof input !== 'string') return isSource(input) ? this.#openSource(input) : input
    if (input === '' || input.includes('\0'))
      throw new InvalidArgumentError(`Expected the path of a backup, got ${JSON.stringify(input)}`)
    return this.#openSource({ from: input })
  }

  async #openSource(given: RestoreSource): Promise<Chunks> {
    const source = { ...given, ...this.#encryption }
    checkRestoreSource(source)
    const { from } = source
    const backup = isUrl(from)
      ? await (await loadArchive()).downloadBackup(source, this.#signal)
      : await this.#openPath(from)
    if (backup === undefined) {
      const { point, chunks } = await (await loadArchive()).openRestorePoint(source, this.#signal, this.#backupId?.())
      this.point = point
      return chunks
    }
    const ignored = (['at', 'cluster'] as const).find((name) => source[name] !== undefined)
    if (ignored !== undefined)
      throw new InvalidArgumentError(`\`${ignored}\` applies only to an archive, but ${from} is a single backup`)
    return backup
  }

  /** Resolves to undefined for a directory. */
  async #openPath(path: string): Promise<Chunks | undefined> {
    const stats = await stat(path)
    if (stats.isDirectory()) return undefined
    if (!stats.isFile()) return this.#own(await openPipe(path))
    this.#file = await open(path)
    return chunksOf(this.#file)
  }

  /** Checks that the value is a stream, and registers it to be closed. */
  #own(stream: Chunks): Chunks {
    if (typeof stream !== 'object' || stream === null || !(Symbol.asyncIterator in stream || Array.isArray(stream)))
      throw new InvalidArgumentError('Expected the backup to be a path, a stream, or a function that returns a stream')
    // Reading reports the stream's error. Without a listener, an error before the first read would be uncaught.
    if (stream instanceof Readable) stream.on('error', () => {})
    this.#streams.push(stream)
    return stream
  }

  /** Yields the stream's chunks, checks that they are bytes, and throws as soon as the signal aborts. */
  async *#checked(stream: Chunks): AsyncGenerator<Uint8Array, void> {
    const signal = this.#signal
    signal.throwIfAborted()
    const chunks = (async function* () {
      yield* stream
    })()
    let interrupt = (_reason: unknown) => {}
    const stopListening = whenAborted(signal, () => interrupt(signal.reason))
    try {
      for (;;) {
        signal.throwIfAborted()
        const { done, value } = await new Promise<IteratorResult<Uint8Array>>((resolve, reject) => {
          interrupt = reject
          chunks.next().then(resolve, reject)
        })
        if (done) return
        if (!isBytes(value))
          throw new InvalidArgumentError(
            `Expected the backup's stream to yield bytes, got a chunk of type ${typeof value}: open it without an encoding`,
          )
        yield value
      }
    } finally {
      stopListening()
      chunks.return().catch(() => {})
    }
  }

  async *#spooled(chunks: Chunks): AsyncGenerator<Uint8Array, void> {
    this.#spool = new Spool()
    for await (const chunk of chunks) {
      try {
        await this.#spool?.append(chunk)
      } catch (error) {
        // A function can open the backup again, so it does not depend on the temporary directory.
        if (typeof this.#input !== 'function') throw error
        await this.#spool?.close()
        this.#spool = undefined
      }
      yield chunk
    }
  }

  async *#blocks(chunks: AsyncGenerator<Uint8Array, void>): AsyncGenerator<BackupBlock, void> {
    this.bytes = 0
    try {
      const keys = keysOf(this.#encryption)
      const [isEncrypted, all] = await startsWith(encryptedStart, this.#counted(uncompressed(chunks)))
      const clear = isEncrypted ? (await loadEncryption()).decrypted(all, keys, (id) => (this.keyId = id)) : all
      // An archive has authenticated its objects already.
      const isUnauthenticated = keys.length > 0 && !isEncrypted && this.point === undefined
      yield* readBackup(clear)
      // A deployment sets its key for all commands, and must still be able to restore the backups of earlier releases.
      if (isUnauthenticated)
        warnOnce('QUORATE_ARCHIVE', 'the backup is unencrypted, so the key has not authenticated it')
    } finally {
      // This is not awaited, because the decompressor may be waiting for a stalled input.
      chunks.return().catch(() => {})
    }
  }

  async *#counted(chunks: Chunks): AsyncGenerator<Uint8Array, void> {
    for await (const chunk of chunks) {
      this.bytes += chunk.length
      yield chunk
    }
  }
}

/** Resolves to whether a stream begins with these Latin-1 characters, and to the whole stream. */
async function startsWith(magic: string, chunks: AsyncGenerator<Uint8Array, void>): Promise<[boolean, Chunks]> {
  let start = Buffer.alloc(0)
  while (start.length < magic.length) {
    const { done, value } = await chunks.next()
    if (done) break
    start = Buffer.concat([start, value])
  }
  async function* all() {
    yield start
    yield* chunks
  }
  return [start.toString('latin1', 0, magic.length) === magic, all()]
}

/** Decompresses the stream if it begins with gzip's magic number. */
async function* uncompressed(chunks: AsyncGenerator<Uint8Array, void>): AsyncGenerator<Uint8Array, void> {
  const [isCompressed, all] = await startsWith('\x1f\x8b', chunks)
  if (!isCompressed) return yield* all
  try {
    // The pipeline destroys the decompressor with any error, so the iteration reports it.
    yield* pipeline(all, createGunzip({ chunkSize: 256 * 1024 }), () => {})
  } catch (cause) {
    if (!String((cause as NodeJS.ErrnoException | null)?.code).startsWith('Z_')) throw cause
    throw badBackup(`it cannot be decompressed: ${messageOf(cause)}`, cause)
  }
}
