/**
 * The encrypted form of a backup (docs/internals/backups.md): a header that names the key, and then each block of the
 * clear form as an object of an archive.
 *
 * Invariants:
 * 1. The name of each object has the header, which is random, and the object's position. So no object can be moved,
 *    repeated or taken from another backup, and the header cannot be changed.
 * 2. Only authenticated bytes are passed on. A file that was cut short lacks the end block (format.ts).
 */
import { randomBytes } from 'node:crypto'
import { Reader, Writer } from '../base/codec.js'
import { RefusedError } from '../base/errors.js'
import { Envelope } from './archive/envelope.js'
import { ByteQueue, badBackup, encryptedStart, maxBlockBytes } from './format.js'

const headerRest = /^([0-9a-f]{16}) [0-9a-f]{32}\n$/
const headerBytes = encryptedStart.length + 50
/** Compression enlarges random data a little. */
const maxObjectBytes = maxBlockBytes + 1024 * 1024

/** The function `encrypt` must be called with the blocks in file order. */
export function encryptorOf(keys: readonly Uint8Array[]) {
  const envelope = new Envelope(keys)
  const header = `${encryptedStart}${envelope.keyId} ${randomBytes(16).toString('hex')}\n`
  let position = 0
  async function encrypt(block: Uint8Array): Promise<Uint8Array> {
    const start = Buffer.from(position === 0 ? header : '')
    const object = await envelope.seal(`${header}${position++}`, block)
    return new Writer(start.length + object.length + 4).raw(start).u32(object.length).raw(object).view()
  }
  return { keyId: envelope.keyId, encrypt }
}

/** Yields the clear form. Throws CorruptionError `BAD_BACKUP`, or RefusedError `WRONG_KEY`. */
export async function* decrypted(
  input: AsyncIterable<Uint8Array>,
  keys: readonly Uint8Array[],
  onKeyId: (keyId: string) => void,
): AsyncGenerator<Uint8Array, void> {
  const envelope = new Envelope(keys)
  const bytes = new ByteQueue(input)
  const header = Buffer.from(await bytes.take(headerBytes)).toString('latin1')
  const keyId = headerRest.exec(header.slice(encryptedStart.length))?.[1]
  if (keyId === undefined) throw badBackup('its header cannot be read')
  onKeyId(keyId)
  for (let position = 0; position === 0 || !(await bytes.isAtEnd()); position++) {
    const at = bytes.position
    const length = new Reader(await bytes.take(4)).u32()
    if (length > maxObjectBytes) throw badBackup(`the block at byte ${at} claims to have ${length} bytes`)
    // The checksum is tested before the key, so that damage to the key's id is not taken for another key.
    const block = await envelope.open(`${header}${position}`, await bytes.take(length)).catch((cause: unknown) => {
      if (cause instanceof RefusedError && !envelope.hasKey(keyId)) return undefined
      throw badBackup(`the block at byte ${at} is damaged, altered or out of place`, cause)
    })
    if (block === undefined || !envelope.hasKey(keyId)) throw envelope.refusal('The backup', keyId)
    yield block
  }
}
