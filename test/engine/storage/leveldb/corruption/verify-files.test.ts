/** Tests verifying the tables of a real LevelDB whose files are corrupt. */
import { readdirSync, readFileSync, rmSync, truncateSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect } from 'chai'
import { ClassicLevel } from 'classic-level'
import { CorruptionError } from '../../../../../src/base/errors.js'
import { verifyFiles } from '../../../../../src/engine/storage/leveldb/corruption/verify-files.js'
import { openLevel } from '../../../../../src/engine/storage/leveldb/open-level.js'
import { decompress } from '../../../../../src/engine/storage/leveldb/snappy.js'
import { entriesOf } from '../../../../../src/engine/storage/leveldb/table-file.js'
import { SeededRandom } from '../../../../../src/testing/seeded-random.js'
import { failureOf } from '../../../../support/conditions.js'
import { withTempDirectory } from '../../../../support/directories.js'
import { newSeed } from '../../../../support/seed.js'
import { sized } from '../../../../support/thorough.js'

const options = { cacheBytes: 1 << 20, writeBufferBytes: 64 * 1024 }
const keyOf = (number: number) => `key ${String(number).padStart(5, '0')}`
const textOf = (bytes: Uint8Array) => Buffer.from(bytes).toString('latin1')
const tablesIn = (location: string) => readdirSync(location).filter((name) => name.endsWith('.ldb'))

/** Writes a database with one table. Null stands for a deletion. */
async function writeTable(location: string, values: readonly (Uint8Array | null)[], blockSize = 1024) {
  const level = new ClassicLevel<string, Uint8Array>(location, { valueEncoding: 'view', blockSize })
  await level.batch(
    values.map((value, at) => (value ? { type: 'put', key: keyOf(at), value } : { type: 'del', key: keyOf(at) })),
  )
  await level.compactRange('', '')
  await level.close()
  const [name] = tablesIn(location) as [string]
  return { name, path: join(location, name), bytes: readFileSync(join(location, name)) }
}

/** Some blocks are compressed, and some are not. */
const smallValues = (random: SeededRandom) =>
  Array.from({ length: 24 }, (_, at) => (at % 7 === 3 ? null : at < 18 ? Buffer.alloc(300, at) : random.bytes(250)))

describe('the files of a LevelDB', () => {
  it('are reported after a flipped bit in any byte of a table', () =>
    withTempDirectory(async (location) => {
      const random = new SeededRandom(newSeed())
      const values = smallValues(random)
      const { name, path, bytes } = await writeTable(location, values)
      expect(await verifyFiles(location)).to.deep.equal([])
      const kinds = new Set<string>()
      // The data blocks are alike, so a sample of their bytes will do. The other parts are at the end of the table.
      const [stride, lastBytes] = [sized(11, 1), 400]
      for (let at = 0; at < bytes.length; at += at < bytes.length - lastBytes ? stride : 1) {
        const flipped = Buffer.from(bytes)
        flipped[at]! ^= 1 << random.integer(0, 7)
        writeFileSync(path, flipped, { flag: 'r+' })
        const found = await verifyFiles(location)
        expect(
          found.map(({ file }) => file),
          `byte ${at}`,
        ).to.deep.equal([name])
        const { reason, keys } = found[0]!
        const kind = reason.split(' ')[1]!
        kinds.add(kind)
        const reported = [...values.keys()]
          .map(keyOf)
          .filter((key) => key >= textOf(keys!.first) && key <= textOf(keys!.last))
        if (kind === 'data') expect(reported.length).to.be.within(1, 7)
        else expect(reported).to.have.length(values.length)
      }
      expect([...kinds]).to.have.members(['data', 'filter', 'meta-index', 'index', 'footer'])
    }))

  it('are reported if a table is truncated, extended or missing, or MANIFEST is corrupt', () =>
    withTempDirectory(async (location) => {
      const { name, path, bytes } = await writeTable(location, smallValues(new SeededRandom(newSeed())))
      const keys = { first: Buffer.from(keyOf(0)), last: Buffer.from(keyOf(23)) }
      for (const size of [bytes.length + 1, bytes.length >> 1]) {
        truncateSync(path, size)
        const reason = `the file has ${size} bytes instead of ${bytes.length}`
        expect(await verifyFiles(location)).to.deep.equal([{ file: name, reason, keys }])
      }
      rmSync(path)
      expect(await verifyFiles(location)).to.deep.equal([{ file: name, reason: 'the file is missing', keys }])
      const manifest = join(location, readFileSync(join(location, 'CURRENT'), 'latin1').trim())
      writeFileSync(manifest, 'x', { flag: 'r+' })
      expect(await verifyFiles(location)).to.deep.include.members([
        { file: 'MANIFEST', reason: 'a record does not match its checksum', keys: null },
      ])
    }))

  it('are verified in paced chunks, however large a block is', () =>
    withTempDirectory(async (location) => {
      const values = [new SeededRandom(newSeed()).bytes(1_000_000), Buffer.alloc(700_000, 'abc')]
      const { bytes } = await writeTable(location, values, 4096)
      const chunks: number[] = []
      expect(await verifyFiles(location, async (size) => void chunks.push(size))).to.deep.equal([])
      expect(Math.max(...chunks)).to.equal(256 * 1024)
      expect(chunks.reduce((sum, size) => sum + size)).to.be.within(bytes.length, bytes.length * 1.01)
      const stop = new Error('stop')
      expect(await failureOf(verifyFiles(location, () => Promise.reject(stop)))).to.equal(stop)
    }))

  it('raise no false alarm while compactions delete tables', () =>
    withTempDirectory(async (directory) => {
      const location = join(directory, 'db')
      const random = new SeededRandom(newSeed())
      const database = await openLevel(location, options)
      const write = async (first: number) => {
        const batch = database.batch()
        for (let at = first; at < first + 100; at++) batch.put(Buffer.from(keyOf(at)), random.bytes(1000))
        await batch.write({ sync: true })
      }
      try {
        for (let round = 0; round < 4; round++) await write(round * 100)
        await database.compact!({ gte: Buffer.alloc(0), lt: Buffer.alloc(0) })
        const before = tablesIn(location)
        expect(before.length).to.be.above(1)
        let isRewritten = false
        const rewrite = async () => {
          if (isRewritten) return
          isRewritten = true
          for (let round = 0; round < 4; round++) await write(round * 100)
          await database.compact!({ gte: Buffer.from('a'), lt: Buffer.from('z') })
        }
        expect(await database.verifyFiles!(rewrite)).to.deep.equal([])
        expect(tablesIn(location).filter((name) => before.includes(name))).to.deep.equal([])

        const checkpoint = await database.copy!(join(directory, 'copy'))
        expect(await checkpoint.verifyFiles!()).to.deep.equal([])
        await checkpoint.close()
        const [name] = tablesIn(location) as [string]
        rmSync(join(location, name))
        const error = await failureOf(database.copy!(join(directory, 'copy')))
        expect(error).to.be.instanceOf(CorruptionError)
        expect(error).to.have.property('message', `${location} is corrupt: its table ${name} is missing`)
      } finally {
        await database.close()
      }
    }))

  it('are parsed or refused with CorruptionError, whatever a block contains', () =>
    withTempDirectory(async (location) => {
      const random = new SeededRandom(newSeed())
      const { bytes } = await writeTable(location, smallValues(random))
      // The table starts with a compressed block, whose length is found by trying.
      const parses = (parse: () => unknown) => {
        try {
          return parse() !== undefined
        } catch (error) {
          expect(error).to.be.instanceOf(CorruptionError)
          return false
        }
      }
      const length = [...bytes.keys()].find((end) => parses(() => decompress(bytes.subarray(0, end))))!
      const compressed = bytes.subarray(0, length)
      const mutate = (original: Buffer) => {
        const mutated = Buffer.from(original.subarray(0, random.chance(0.2) ? random.integer(0, length) : undefined))
        for (let count = random.integer(1, 4); count > 0; count--)
          mutated[random.integer(0, original.length - 1)] = random.integer(0, 255)
        return mutated
      }
      const outcomes = new Set<string>()
      for (let runs = sized(1500, 5000); runs > 0; runs--) {
        outcomes.add(`compressed ${parses(() => [...entriesOf(decompress(mutate(compressed)))])}`)
        outcomes.add(`plain ${parses(() => [...entriesOf(mutate(decompress(compressed)))])}`)
      }
      expect(outcomes.size).to.equal(4)
    }))
})
