/** Tests reading LevelDB's MANIFEST incrementally, writing it, and handling arbitrary bytes. */
import { expect } from 'chai'
import { fromLatin1, toLatin1 } from '../../../../src/base/bytes.js'
import { Writer } from '../../../../src/base/codec.js'
import { CorruptionError } from '../../../../src/base/errors.js'
import { Manifest, type ManifestContent, writeManifest } from '../../../../src/engine/storage/leveldb/manifest.js'
import { writeRecords } from '../../../../src/engine/storage/leveldb/record-format.js'
import { SeededRandom } from '../../../../src/testing/seeded-random.js'
import { newSeed } from '../../../support/seed.js'

function tableField(number: number, key: Uint8Array): string {
  return toLatin1(
    new Writer()
      .varint(7)
      .varint(number % 7)
      .varint(number)
      .varint(2_000_000)
      .bytes(key)
      .bytes(key)
      .finish(),
  )
}

/** Keys have up to 64 KiB, so some records are longer than a block. */
function randomContent(random: SeededRandom): ManifestContent {
  const tables = new Map<number, string>()
  for (let count = random.integer(0, 100); count > 0; count--) {
    const number = random.integer(1, 2 ** 31)
    tables.set(number, tableField(number, Buffer.alloc(8 + Math.floor(random.next() ** 8 * 65_536), number)))
  }
  return {
    tables,
    firstLog: random.integer(0, 1000),
    nextNumber: random.integer(1, 1000),
    lastSequence: random.integer(0, 2 ** 40),
  }
}

const contentOf = ({ tables, firstLog, nextNumber, lastSequence }: ManifestContent) => ({
  tables: [...tables],
  firstLog,
  nextNumber,
  lastSequence,
})

const bytesOf = (content: ManifestContent) => Buffer.concat([...writeManifest(content)])

function readWhole(bytes: Buffer): Manifest {
  const manifest = new Manifest()
  manifest.read(bytes)
  return manifest
}

describe('the LevelDB MANIFEST parser', () => {
  it('reads back the written content in chunks of any size', () => {
    const seed = newSeed()
    const random = new SeededRandom(seed)
    for (let run = 0; run < 30; run++) {
      const content = randomContent(random)
      const bytes = bytesOf(content)
      const manifest = new Manifest()
      // The file grows a little between reads.
      for (let size = 0; size < bytes.length;) {
        size = Math.min(bytes.length, size + random.integer(1, 50_000))
        manifest.read(bytes.subarray(manifest.position, size))
      }
      expect(contentOf(manifest), `seed ${seed}, run ${run}`).to.deep.equal(contentOf(content))
    }
  })

  it('defers an incomplete record to the next read', () => {
    const records = [
      new Writer().varint(2).varint(5).finish(),
      new Writer().varint(2).varint(9).varint(4).varint(70_000).finish(),
    ]
    const bytes = Buffer.concat([...writeRecords(records)])
    const lengthOfFirst = Buffer.concat([...writeRecords(records.slice(0, 1))]).length
    for (let size = lengthOfFirst; size < bytes.length; size++) {
      const manifest = readWhole(bytes.subarray(0, size))
      expect([manifest.firstLog, manifest.position]).to.deep.equal([5, lengthOfFirst])
      manifest.read(bytes.subarray(lengthOfFirst))
      expect([manifest.firstLog, manifest.lastSequence]).to.deep.equal([9, 70_000])
    }
  })

  it('tracks tables that move to another level or are deleted', () => {
    const moved = tableField(9, Buffer.alloc(8))
    const records = [
      fromLatin1(tableField(8, Buffer.alloc(8))),
      new Writer().varint(6).varint(1).varint(8).latin1(moved).finish(),
    ]
    expect([...readWhole(Buffer.concat([...writeRecords(records)])).tables]).to.deep.equal([[9, moved]])
  })

  const corrupt: [string, Uint8Array][] = [
    ['an unknown field', new Writer().varint(8).varint(1).finish()],
    ['a level that does not exist', new Writer().varint(6).varint(7).varint(1).finish()],
    ['a truncated field', new Writer().varint(7).varint(1).finish()],
    [
      'a key longer than the record',
      new Writer()
        .varint(1)
        .varint(2 ** 40)
        .finish(),
    ],
  ]
  for (const [what, record] of corrupt)
    it(`refuses ${what}`, () => {
      expect(() => readWhole(Buffer.concat([...writeRecords([record])]))).to.throw(CorruptionError)
    })

  it('either parses arbitrary bytes or throws CorruptionError', () => {
    const seed = newSeed()
    const random = new SeededRandom(seed)
    let refused = 0
    const attempt = (run: number, bytes: Buffer) => {
      try {
        readWhole(bytes)
      } catch (error) {
        refused++
        expect(error, `seed ${seed}, run ${run}`).to.be.instanceOf(CorruptionError)
      }
    }
    for (let run = 0; run < 3000; run++) {
      // Cover both corruption that checksums detect, and invalid content with valid checksums.
      const bytes = bytesOf({
        tables: new Map([[3, tableField(3, random.bytes(20))]]),
        firstLog: 3,
        nextNumber: 300,
        lastSequence: 3,
      })
      bytes[random.integer(0, bytes.length - 1)]! ^= random.integer(1, 255)
      attempt(run, bytes)
      const record = fromLatin1(tableField(random.integer(1, 1000), random.bytes(random.integer(8, 40))))
      record[random.integer(0, record.length - 1)]! = random.integer(0, 255)
      attempt(run, Buffer.concat([...writeRecords([record, random.bytes(random.integer(0, 10))])]))
      attempt(run, Buffer.from(random.bytes(random.integer(0, 100))))
    }
    expect(refused).to.be.greaterThan(3000)
  })
})
