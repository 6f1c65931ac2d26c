/**
 * Envelope compresses, encrypts and checksums the objects of an archive (docs/internals/archives.md), and the blocks
 * of an encrypted backup.
 *
 * Invariants:
 * 1. The checksum and the authentication cover an object's name, so no object can stand in for another.
 * 2. Each object has its own key, derived from a random salt and its name, so no nonce is used twice with one key, even
 *    if a cloned machine repeats a salt.
 * 3. A reader that has a key accepts no unencrypted object, which anybody could have written.
 */
import { createCipheriv, createDecipheriv, hkdfSync, randomBytes } from 'node:crypto'
import { promisify } from 'node:util'
import { brotliCompress, brotliDecompress, constants, crc32 } from 'node:zlib'
import { Reader, Writer } from '../../base/codec.js'
import { CorruptionError, messageOf, RefusedError } from '../../base/errors.js'

const formats = [1, 2] as const
type Format = (typeof formats)[number]
const firstLineOf = (format: Format) => Buffer.from(`quorate archive ${format}\n`)
const firstLineBytes = firstLineOf(1).length
const writtenFormat: Format = 2
const saltBytes = 32
const tagBytes = 16
const checksumBytes = 4
const nonce = Buffer.alloc(12)
const maxContentBytes = 256 * 1024 * 1024
/** Each chunk costs a turn of the event loop, which a busy store makes slow. */
const chunkSizeFor = (bytes: number) => Math.min(bytes + 1024, 16 * 1024 * 1024)

const derive = (key: Uint8Array, salt: Uint8Array | string, purpose: string, bytes: number) =>
  Buffer.from(hkdfSync('sha256', key, salt, `quorate archive ${purpose}`, bytes))

const objectKeyOf = (key: Uint8Array, salt: Uint8Array, name: string, format: Format) =>
  derive(key, salt, format === 1 ? 'object' : `object ${name}`, 32)

/** Identifies a key without revealing it. */
export const keyIdOf = (key: Uint8Array): string => derive(key, '', 'key id', 8).toString('hex')

export class Envelope {
  /** The id of the key that encrypts. It is empty if there is none. */
  readonly keyId: string
  readonly #keys: ReadonlyMap<string, Uint8Array>

  constructor(keys: readonly Uint8Array[]) {
    this.#keys = new Map(keys.map((key) => [keyIdOf(key), key]))
    this.keyId = [...this.#keys.keys()][0] ?? ''
  }

  hasKey(keyId: string): boolean {
    return this.#keys.has(keyId)
  }

  async seal(name: string, content: Uint8Array): Promise<Uint8Array> {
    const params = { [constants.BROTLI_PARAM_QUALITY]: 1 }
    const compressed = await promisify(brotliCompress)(content, { params, chunkSize: chunkSizeFor(content.length) })
    const writer = new Writer(compressed.length + 128).raw(firstLineOf(writtenFormat)).text(this.keyId)
    const key = this.#keys.get(this.keyId)
    if (key === undefined) writer.raw(compressed)
    else {
      const salt = randomBytes(saltBytes)
      const cipher = createCipheriv('aes-256-gcm', objectKeyOf(key, salt, name, writtenFormat), nonce)
      cipher.setAAD(Buffer.from(name))
      writer.raw(salt).raw(cipher.update(compressed)).raw(cipher.final()).raw(cipher.getAuthTag())
    }
    return writer.u32(crc32(writer.view(), crc32(name))).view()
  }

  /** Rejects with CorruptionError `BAD_BACKUP`, or with RefusedError `WRONG_KEY` or `WRONG_PROTOCOL`. */
  async open(name: string, object: Uint8Array): Promise<Uint8Array> {
    const end = object.length - checksumBytes
    if (end < firstLineBytes || new Reader(object, end).u32() !== crc32(object.subarray(0, end), crc32(name)))
      throw badArchive(`${name} does not match its checksum`)
    const reader = new Reader(object, 0, end)
    const firstLine = reader.raw(firstLineBytes)
    const format = formats.find((each) => firstLineOf(each).equals(firstLine))
    if (format === undefined)
      throw new RefusedError('WRONG_PROTOCOL', `${name} has an unknown format; use a later release of quorate`)
    try {
      const options = { maxOutputLength: maxContentBytes, chunkSize: chunkSizeFor(4 * object.length) }
      return await promisify(brotliDecompress)(this.#decrypt(name, reader, format), options)
    } catch (cause) {
      throw cause instanceof RefusedError ? cause : badArchive(`${name} was altered: ${messageOf(cause)}`, cause)
    }
  }

  #decrypt(name: string, reader: Reader, format: Format): Uint8Array {
    const keyId = reader.text()
    if (keyId === '' && this.keyId === '') return reader.raw(reader.remaining)
    const key = this.#keys.get(keyId)
    if (key === undefined) throw this.refusal('An object of the archive', keyId)
    const decipher = createDecipheriv('aes-256-gcm', objectKeyOf(key, reader.raw(saltBytes), name, format), nonce)
    const content = decipher.setAAD(Buffer.from(name)).update(reader.raw(Math.max(reader.remaining - tagBytes, 0)))
    decipher.setAuthTag(reader.raw(tagBytes)).final()
    return content
  }

  /** The error for data that needs a key which this envelope lacks, or for clear data if `keyId` is empty. */
  refusal(subject: string, keyId: string): RefusedError {
    const problem =
      keyId === ''
        ? 'is unencrypted, so anybody could have written it: if you trust it, leave out `encryptionKey`'
        : this.keyId === ''
          ? `is encrypted with the key ${keyId}: give that key in \`encryptionKey\``
          : `needs another key, ${keyId}: add it to \`encryptionKey\`, which has ${[...this.#keys.keys()].join(', ')}`
    return new RefusedError('WRONG_KEY', `${subject} ${problem}`)
  }
}

/** The error also has the `problem` alone, for the report that lists the problems of an archive. */
export function badArchive(problem: string, cause?: unknown): CorruptionError {
  return Object.assign(new CorruptionError(`The archive is damaged: ${problem}`, 'BAD_BACKUP', { cause }), { problem })
}

/** Whether an error concerns the content of one object, and not the access to the destination. */
export const isUnreadable = (error: unknown): error is Error =>
  error instanceof CorruptionError || (error instanceof RefusedError && error.code !== 'NOT_ALLOWED')
