/** Tests how checkpoints of the state database are shared, limited in number, and removed. */
import { mkdir, readdir } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { systemRuntime } from '../../../../src/base/runtime.js'
import type { Database } from '../../../../src/engine/storage/leveldb/database.js'
import { Level } from '../../../../src/engine/storage/leveldb/level.js'
import { openLevel } from '../../../../src/engine/storage/leveldb/open-level.js'
import { StateCheckpoints } from '../../../../src/engine/storage/state/state-checkpoints.js'
import { failureOf } from '../../../support/conditions.js'
import { withTempDirectory } from '../../../support/directories.js'

const key = Buffer.from('key')

/** Checkpoints of a real database, with a clock that stands still. */
class CheckpointsFixture {
  readonly database: Database
  readonly folder: string
  readonly checkpoints: StateCheckpoints
  /** The scheduled tasks, in order. */
  later: (() => void)[] = []

  constructor(database: Database, directory: string) {
    this.database = database
    this.folder = directory
    const schedule = (_delayMs: number, run: () => void) => {
      this.later.push(run)
      return () => {
        this.later = this.later.filter((each) => each !== run)
      }
    }
    const runtime = Object.assign(Object.create(systemRuntime), { schedule })
    this.checkpoints = new StateCheckpoints({ database, runtime, locationOf: (copy) => join(directory, `${copy}`) })
  }

  async put(value: string): Promise<void> {
    const batch = this.database.batch()
    batch.put(key, Buffer.from(value))
    await batch.write({ sync: true })
  }

  /** Acquires a checkpoint that has this value or a later one. */
  async use(least = '') {
    const { reader: copy, release } = await this.checkpoints.acquire(
      (each) => Buffer.from(each.getSync(key)!).toString() >= least,
    )
    return { value: () => Buffer.from(copy.getSync(key)!).toString(), release }
  }

  directories(): Promise<string[]> {
    return readdir(this.folder)
  }

  async untilFolders(...expected: string[]): Promise<void> {
    while ((await this.directories()).join() !== expected.join()) await new Promise((resolve) => setImmediate(resolve))
  }
}

function withCheckpoints(run: (fixture: CheckpointsFixture) => Promise<void>): Promise<void> {
  return withTempDirectory(async (directory) => {
    const database = await openLevel(join(directory, 'state'), { cacheBytes: 1 << 20, writeBufferBytes: 1 << 20 })
    await mkdir(join(directory, 'copies'))
    const fixture = new CheckpointsFixture(database, join(directory, 'copies'))
    try {
      await fixture.put('1')
      await run(fixture)
    } finally {
      await fixture.checkpoints.close()
      await database.close()
    }
  })
}

describe('StateCheckpoints', () => {
  it('shares one immutable checkpoint, and creates another for a caller that needs a later state', () =>
    withCheckpoints(async (fixture) => {
      const uses = await Promise.all([fixture.use(), fixture.use()])
      await fixture.put('2')
      uses.push(await fixture.use('1'))
      expect(uses.map(({ value }) => value())).to.deep.equal(['1', '1', '1'])
      expect(await fixture.directories()).to.deep.equal(['0'])
      const later = await Promise.all([fixture.use('2'), fixture.use('2')])
      expect([...later, ...uses].map(({ value }) => value())).to.deep.equal(['2', '2', '1', '1', '1'])
      expect(await fixture.directories()).to.deep.equal(['0', '1'])
      // The old checkpoint is removed when its last user releases it.
      for (const { release } of uses) release()
      await fixture.untilFolders('1')
      for (const { release } of later) release()
    }))

  it('removes an unused checkpoint after a delay', () =>
    withCheckpoints(async (fixture) => {
      const first = await fixture.use()
      first.release()
      first.release()
      const second = await fixture.use()
      expect(fixture.later, 'removals that are to come').to.have.length(0)
      second.release()
      expect(fixture.later).to.have.length(1)
      fixture.later[0]!()
      await fixture.untilFolders()
      const third = await fixture.use()
      expect(third.value()).to.equal('1')
      expect(await fixture.directories()).to.deep.equal(['1'])
      third.release()
    }))

  it('refuses checkpoints beyond its limit until one is released', () =>
    withCheckpoints(async (fixture) => {
      const uses = []
      for (const value of ['1', '2', '3']) {
        await fixture.put(value)
        uses.push(await fixture.use(value))
      }
      await fixture.put('4')
      const failure = await fixture.use('4').catch((error) => error)
      expect([failure.code, failure.retryable]).to.deep.equal(['OVERLOADED', true])
      uses[0]!.release()
      expect((await fixture.use('4')).value()).to.equal('4')
    }))

  it('never returns a checkpoint that was started before `retire`', () =>
    withCheckpoints(async (fixture) => {
      const [before] = await Promise.all([fixture.use(), fixture.checkpoints.retire()])
      await fixture.put('2')
      expect((await fixture.use()).value()).to.equal('2')
      before.release()
      await fixture.untilFolders('1')
    }))

  it('reports a failed checkpoint to its caller, and creates a new one for the next', () =>
    withCheckpoints(async (fixture) => {
      const { copy } = fixture.database
      fixture.database.copy = () => Promise.reject(new Error('no room'))
      expect((await fixture.use().catch((error) => error)).message).to.equal('no room')
      fixture.database.copy = copy!
      expect((await fixture.use()).value()).to.equal('1')
    }))

  it('removes all checkpoints when it closes, and creates no more', () =>
    withCheckpoints(async (fixture) => {
      await fixture.use()
      await fixture.checkpoints.close()
      expect(await fixture.directories()).to.deep.equal([])
      expect((await fixture.use().catch((error) => error)).code).to.equal('UNAVAILABLE')
    }))

  it('removes unused checkpoints so that they do not block a newer one', () =>
    withCheckpoints(async (fixture) => {
      for (const value of ['1', '2', '3', '4']) {
        await fixture.put(value)
        const use = await fixture.use(value)
        use.release()
      }
      await fixture.untilFolders('3')
    }))

  it('deletes a checkpoint that cannot be opened', () =>
    withCheckpoints(async (fixture) => {
      const { open } = Level
      Level.open = () => Promise.reject(new Error('no room'))
      const failure = await failureOf(fixture.use())
      Level.open = open
      expect(failure).to.include({ code: 'OPEN_FAILED' })
      expect(await fixture.directories()).to.deep.equal([])
    }))
})
