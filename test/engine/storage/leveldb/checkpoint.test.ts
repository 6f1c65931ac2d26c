/** Tests checkpoints of a real LevelDB that are created during writes and compactions. */
import { readFileSync } from 'node:fs'
import { appendFile, mkdir, open, readdir, stat, truncate, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { ClassicLevel } from 'classic-level'
import { CorruptionError } from '../../../../src/base/errors.js'
import {
  type CheckpointOptions,
  createCheckpoint,
  removeCheckpoint,
} from '../../../../src/engine/storage/leveldb/checkpoint.js'
import { Manifest } from '../../../../src/engine/storage/leveldb/manifest.js'
import { writeRecords } from '../../../../src/engine/storage/leveldb/record-format.js'
import { SeededRandom } from '../../../../src/testing/seeded-random.js'
import { failureOf, until } from '../../../support/conditions.js'
import { withTempDirectory } from '../../../support/directories.js'
import { newSeed } from '../../../support/seed.js'
import { sized } from '../../../support/thorough.js'

type Level = ClassicLevel<string, Buffer>

async function openAt(location: string): Promise<Level> {
  // A small write buffer keeps compactions running all the time.
  const level: Level = new ClassicLevel(location, {
    keyEncoding: 'utf8',
    valueEncoding: 'buffer',
    writeBufferSize: 256 * 1024,
    compression: false,
  })
  await level.open()
  return level
}

/** A database that is written continuously unless writes are paused, with a model of its contents. */
class BusyDatabase {
  readonly #random: SeededRandom
  readonly level: Level
  /** The number of writes of each key. Every fifth write is a delete. */
  readonly #writes = new Uint32Array(4000)
  /** Settles when the writes may continue. */
  #pause: Promise<void> | null = null
  #pendingWrite: Promise<void> = Promise.resolve()

  constructor(level: Level, random: SeededRandom) {
    this.level = level
    this.#random = random
  }

  get content(): Map<string, number> {
    const content = new Map<string, number>()
    for (const [key, writes] of this.#writes.entries()) if (writes % 5 > 0) content.set(`key ${key}`, writes)
    return content
  }

  async write(batches: number): Promise<void> {
    for (let batch = 0; batch < batches; batch++) {
      const operations = Array.from({ length: 100 }, () => {
        const at = this.#random.integer(0, this.#writes.length - 1)
        const writes = ++this.#writes[at]!
        const value = Buffer.alloc(this.#random.integer(4, 1000), 'v')
        value.writeUInt32BE(writes)
        return writes % 5 > 0
          ? ({ type: 'put', key: `key ${at}`, value } as const)
          : ({ type: 'del', key: `key ${at}` } as const)
      })
      await this.level.batch(operations)
    }
  }

  /** Writes until `run`, which may pause the writes, has finished. Returns the database's contents during the pause. */
  async during(run: (pauseWrites: CheckpointOptions['pauseWrites']) => Promise<void>): Promise<Map<string, number>> {
    let isDone = false
    let held = new Map<string, number>()
    const writing = (async () => {
      while (!isDone) {
        this.#pendingWrite = this.write(1)
        await this.#pendingWrite
        while (this.#pause !== null) await this.#pause
      }
    })()
    try {
      await run((copy) => {
        const copied = this.#pendingWrite.then(async () => {
          const result = await copy()
          held = this.content
          return result
        })
        this.#pause = Promise.allSettled([copied]).then(() => {
          this.#pause = null
        })
        return copied
      })
    } finally {
      isDone = true
      await writing
    }
    return held
  }
}

async function read(level: Level): Promise<Map<string, number>> {
  const content = new Map<string, number>()
  for await (const [key, value] of level.iterator()) content.set(key, value.readUInt32BE())
  return content
}

/** Returns the keys whose values differ from the expected ones. */
function differences(found: Map<string, number>, expected: Map<string, number>): string[] {
  return [...new Set([...found.keys(), ...expected.keys()])].filter((key) => found.get(key) !== expected.get(key))
}

describe('checkpoints', () => {
  const copyUnderLoad = (copies: number, options: Partial<CheckpointOptions> = {}) =>
    withTempDirectory(async (directory) => {
      const seed = newSeed()
      const [from, to] = [join(directory, 'live'), join(directory, 'copy')]
      const database = new BusyDatabase(await openAt(from), new SeededRandom(seed))
      try {
        await database.write(100)
        for (let copy = 0; copy < copies; copy++) {
          const expected = await database.during((pauseWrites) =>
            createCheckpoint({ from, to, pauseWrites: pauseWrites, ...options }),
          )
          const frozen = await openAt(to)
          try {
            // The live database continues, and rewrites the tables that it shares with the checkpoint.
            await Promise.all([database.write(30), read(frozen)])
            expect(differences(await read(frozen), expected), `seed ${seed}, copy ${copy}`).to.deep.equal([])
          } finally {
            await frozen.close()
          }
        }
        await database.level.close()
        await database.level.open()
        expect(
          differences(await read(database.level), database.content),
          `seed ${seed}, the live database`,
        ).to.deep.equal([])
      } finally {
        await database.level.close()
      }
    })

  it('are exact despite concurrent writes and compactions, and leave the database intact', () =>
    copyUnderLoad(sized(5, 15)))

  it('copy the tables if hard links are unavailable', () =>
    copyUnderLoad(sized(2, 5), {
      linkFile: () => Promise.reject(Object.assign(new Error('operation not permitted'), { code: 'EPERM' })),
    }))

  it('are not compacted by LevelDB, even if a compaction is due', () =>
    withTempDirectory(async (directory) => {
      const [from, to] = [join(directory, 'live'), join(directory, 'copy')]
      // On every open, LevelDB converts the log file to a table. The checkpoint gets a fourth table in level 0, which
      // triggers a compaction.
      for (let tables = 0; tables < 3; tables++) {
        const level = await openAt(from)
        await level.put('key', Buffer.from([tables]))
        await level.close()
      }
      const live = await openAt(from)
      await live.put('key', Buffer.from([3]))
      await createCheckpoint({ from, to, pauseWrites: (run) => run() })
      await live.close()
      const copy = await openAt(to)
      try {
        await until(() => readFileSync(join(to, 'LOG'), 'latin1').includes('Compaction error'))
        expect(copy.getProperty('leveldb.num-files-at-level0')).to.equal('4')
        expect(await copy.get('key')).to.deep.equal(Buffer.from([3]))
      } finally {
        await copy.close()
      }
    }))

  it('replace the leftovers of a crash, and can be removed completely', () =>
    withTempDirectory(async (directory) => {
      const [from, to] = [join(directory, 'live'), join(directory, 'copy')]
      await mkdir(join(to, '000007.ldb'), { recursive: true })
      await writeFile(join(to, 'CURRENT'), 'nothing')
      const level = await openAt(from)
      await level.put('key', Buffer.from('value'))
      await createCheckpoint({ from, to, pauseWrites: (run) => run() })
      const copy = await openAt(to)
      expect(await copy.get('key')).to.deep.equal(Buffer.from('value'))
      await Promise.all([copy.close(), level.close()])
      await removeCheckpoint(to)
      await removeCheckpoint(to)
      expect(await readdir(directory)).to.deep.equal(['live'])
    }))

  it('leave nothing behind when they fail', () =>
    withTempDirectory(async (directory) => {
      const [from, to] = [join(directory, 'live'), join(directory, 'copy')]
      await mkdir(from)
      await writeFile(join(from, 'CURRENT'), 'MANIFEST-000001\n')
      await writeFile(join(from, 'MANIFEST-000001'), Buffer.alloc(100, 7))
      expect(await failureOf(createCheckpoint({ from, to, pauseWrites: (run) => run() }))).to.be.instanceOf(
        CorruptionError,
      )
      expect(await readdir(directory)).to.deep.equal(['live'])
    }))
})

describe('a record that is cut off again during a checkpoint', () => {
  it('is not copied from a log file', () =>
    withTempDirectory(async (directory) => {
      const [from, to] = [join(directory, 'from'), join(directory, 'to')]
      const level = await openAt(from)
      await level.put('key', Buffer.of(0, 0, 0, 7)).finally(() => level.close())
      const log = join(from, '000003.log')
      const { size } = await stat(log)
      await appendFile(log, 'the start of a write')
      await createCheckpoint({ from, to, pauseWrites: (run) => truncate(log, size).then(run) })
      const copy = await openAt(to)
      expect([...(await read(copy).finally(() => copy.close()))]).to.deep.equal([['key', 7]])
    }))

  it('is forgotten by the reader of MANIFEST', () =>
    withTempDirectory(async (directory) => {
      const path = join(directory, 'MANIFEST')
      const nextNumber = (number: number) => Uint8Array.of(3, number)
      await writeFile(path, [...writeRecords([nextNumber(5), Buffer.alloc(40_000)])].slice(0, -1))
      await using file = await open(path)
      const manifest = new Manifest()
      await manifest.readFrom(file)
      await writeFile(path, writeRecords([nextNumber(5), nextNumber(9)]))
      await manifest.readFrom(file)
      expect(manifest.nextNumber).to.equal(9)
    }))
})
