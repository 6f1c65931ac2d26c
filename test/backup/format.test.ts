/** Tests the backup file format: a written file reads back unchanged, and any other input is rejected. */
import { expect } from 'chai'
import { BackupEncoder, readBackup } from '../../src/backup/format.js'
import { Writer } from '../../src/base/codec.js'
import { CorruptionError, QuorateError, RefusedError } from '../../src/base/errors.js'
import { type SavedEntry, writeSavedEntry } from '../../src/protocol/entries/saved-entry.js'
import { SeededRandom } from '../../src/testing/seeded-random.js'
import { newSeed } from '../support/seed.js'

const head = { id: Buffer.alloc(16, 7), clusterId: 'c1', shards: 64 }

function drawEntry(random: SeededRandom, number: number): SavedEntry {
  const lifetime = random.pick([undefined, random.integer(0, 1e6), 'lease'] as const)
  const value = random.bytes(random.pick([0, 1, 100, 5000]))
  return {
    key: Buffer.from(`key ${number}`),
    version: 1 + number,
    revision: random.integer(1, 1e12),
    expiry: lifetime,
    value,
  }
}

function encode(entries: readonly SavedEntry[], perBlock: number): Buffer {
  const encoder = new BackupEncoder()
  const blocks = [encoder.head(head)]
  for (let at = 0; at < entries.length; at += perBlock) {
    const encoded = entries.slice(at, at + perBlock).map((entry) => {
      const writer = new Writer()
      writeSavedEntry(writer, entry)
      return writer.finish()
    })
    blocks.push(encoder.entries(encoded))
  }
  blocks.push(encoder.end({ entries: entries.length, revision: 9 }))
  return Buffer.concat(blocks)
}

/** Hands the bytes out in pieces of any size. */
async function* pieces(bytes: Uint8Array, random: SeededRandom): AsyncGenerator<Uint8Array, void> {
  for (let at = 0; at < bytes.length;) {
    const end = at + random.integer(1, random.pick([3, 300, 30_000]))
    yield bytes.subarray(at, end)
    at = end
  }
}

async function readEntries(bytes: Uint8Array, random: SeededRandom): Promise<SavedEntry[]> {
  const entries: SavedEntry[] = []
  for await (const block of readBackup(pieces(bytes, random)))
    if (block.kind === 'entries') entries.push(...block.entries)
  return entries
}

async function refusalOf(bytes: Uint8Array, random = new SeededRandom(1, 'pieces')): Promise<unknown> {
  return readEntries(bytes, random).then(
    () => null,
    (error: unknown) => error,
  )
}

describe('the backup file format', () => {
  it('round-trips entries, however the stream is split into chunks', async () => {
    const random = new SeededRandom(newSeed(), 'entries')
    for (const count of [0, 1, 40]) {
      const entries = Array.from({ length: count }, (_, number) => drawEntry(random, number))
      const read = await readEntries(encode(entries, random.integer(1, 10)), random)
      expect(read.map((entry) => ({ ...entry, key: `${entry.key}`, value: Buffer.from(entry.value) }))).to.deep.equal(
        entries.map((entry) => ({ ...entry, key: `${entry.key}`, value: Buffer.from(entry.value) })),
      )
    }
  })

  it('is rejected if any bytes are changed, truncated, removed, repeated or appended', async () => {
    const seed = newSeed()
    const random = new SeededRandom(seed, 'damage')
    const whole = encode(
      Array.from({ length: 20 }, (_, number) => drawEntry(random, number)),
      3,
    )
    for (let round = 0; round < 400; round++) {
      const at = random.integer(0, whole.length - 1)
      const end = at + random.integer(1, random.pick([1, 50, whole.length]))
      const flipped = Buffer.from(whole)
      flipped[at]! ^= 1 << random.integer(0, 7)
      const damaged = random.pick([
        flipped,
        whole.subarray(0, at),
        Buffer.concat([whole.subarray(0, at), whole.subarray(end)]),
        Buffer.concat([whole.subarray(0, end), whole.subarray(at)]),
        Buffer.concat([whole, random.bytes(end - at)]),
      ])
      const error = await refusalOf(damaged, random)
      expect(error, `seed ${seed}, round ${round}`).to.be.instanceOf(QuorateError)
      expect((error as QuorateError).code).to.be.oneOf(['BAD_BACKUP', 'WRONG_PROTOCOL'])
    }
  })

  it('is rejected if its blocks contain random bytes with valid checksums', async () => {
    const seed = newSeed()
    const random = new SeededRandom(seed, 'content')
    for (let round = 0; round < 400; round++) {
      const encoder = new BackupEncoder()
      const garbage = Array.from({ length: random.integer(1, 4) }, () => random.bytes(random.integer(0, 40)))
      const bytes = Buffer.concat([
        encoder.head(head),
        encoder.entries(garbage),
        encoder.end({ entries: 0, revision: 0 }),
      ])
      expect(await refusalOf(bytes, random), `seed ${seed}, round ${round}`).to.be.instanceOf(CorruptionError)
    }
  })

  it('reports a missing header, a truncation, a newer version and an oversized block', async () => {
    const whole = encode([], 1)
    expect(`${await refusalOf(Buffer.from('{"some":"json"}'))}`).to.contain('does not begin with a backup header')
    expect(`${await refusalOf(whole.subarray(0, -1))}`).to.contain('ends early')
    const later = await refusalOf(Buffer.from('quorate backup 3\n…'))
    expect(later).to.be.instanceOf(RefusedError).with.property('code', 'WRONG_PROTOCOL')
    const huge = Buffer.concat([Buffer.from('quorate backup 1\n'), Buffer.alloc(8, 0xff)])
    expect(`${await refusalOf(huge)}`).to.contain('4294967295 bytes begins at byte 17')
  })
})
