/** Tests the option `diskReserve`, and how restores and jobs meet a full disk. It runs in real time. */
import { createWriteStream } from 'node:fs'
import { join } from 'node:path'
import { expect } from 'chai'
import { systemRuntime } from '../../../src/base/runtime.js'
import { fromItems, NoSpaceError, openLocal, openNode, toKv } from '../../../src/index.js'
import { settingsOf } from '../../../src/node/environment/settings.js'
import { tcp } from '../../../src/transport/tcp.js'
import { failureOf, until } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import { Free, mebibyte, onVolume, outcomeOf } from './support.js'

describe('the option diskReserve', () => {
  for (const [diskReserve, reserveMiB, outcome] of [
    [undefined, 256, 'NO_SPACE'],
    [true, 256, 'NO_SPACE'],
    [false, 0, 'ok'],
    [{ maxBytes: mebibyte }, 1, 'ok'],
    [{ fraction: 0.25, maxBytes: Infinity }, 128_000, 'NO_SPACE'],
  ] as const)
    it(`reserves ${reserveMiB} MiB of 500 GiB if it is ${JSON.stringify(diskReserve)}`, async () => {
      const openDatabase = onVolume(systemRuntime, () => Free.full)
      await using store = await openLocal({ location: '/simulated', openDatabase, diskReserve })
      expect(await outcomeOf(store.kv.put('key', 'value'))).to.equal(outcome)
      expect(store.diskSpace).to.include({
        reserveBytes: reserveMiB * mebibyte,
        state: outcome === 'ok' ? 'ok' : 'full',
      })
    })

  it('reaches the thread of a member', () =>
    withTempDirectory(async (location) => {
      const transport = tcp({ listen: '127.0.0.1:0' })
      await using node = await openNode({ location, transport, bootstrap: true, diskReserve: { maxBytes: 12_345 } })
      expect(node.status().diskSpace).to.include({ reserveBytes: 12_345 })
    }))

  it('is refused if it is out of range', () =>
    withTempDirectory(async (location) => {
      for (const diskReserve of [
        { fraction: 10 },
        { fraction: 0 },
        { fraction: NaN },
        { maxBytes: -1 },
        { maxBytes: NaN },
      ]) {
        expect(`${await failureOf(openLocal({ location, diskReserve }))}`).to.include('Expected `diskReserve.')
        const member = openNode({ location, diskReserve, transport: tcp({ listen: '127.0.0.1:0' }), bootstrap: true })
        expect(`${await failureOf(member)}`).to.include('Expected `diskReserve.')
      }
    }))

  it('is set by --disk-reserve', () => {
    const parse = (text: string) => settingsOf({ bootstrap: 'a', 'disk-reserve': text }, {}, false).node.diskReserve
    expect(['off', '5%', '512M', '1000', '2.5%,2G'].map(parse)).to.deep.equal([
      false,
      { fraction: 0.05, maxBytes: Infinity },
      { fraction: undefined, maxBytes: 512 * mebibyte },
      { fraction: undefined, maxBytes: 1000 },
      { fraction: 0.025, maxBytes: 2048 * mebibyte },
    ])
    for (const text of ['0', '0.1', '51%', '.%', '5%,', '5%1G', '1T', 'on'])
      expect(() => parse(text), text).to.throw('Expected --disk-reserve')
  })
})

for (const kind of ['local store', 'member'])
  describe(`a ${kind} whose disk is full`, () => {
    let freeMiB: number
    let openDatabase: ReturnType<typeof onVolume>
    const open = (location: string) => {
      openDatabase = onVolume(systemRuntime, () => freeMiB)
      const options = { location, workers: 1, openDatabase }
      return kind === 'member'
        ? openNode({ ...options, bootstrap: true, transport: tcp({ listen: '127.0.0.1:0' }) })
        : openLocal(options)
    }
    const stateOf = (store: Awaited<ReturnType<typeof open>>) =>
      ('status' in store ? store.status() : store).diskSpace!.state

    it('ends a restore with the error, and completes it when it is repeated with space', () =>
      withTempDirectory(async (directory) => {
        const file = join(directory, 'backup')
        await using source = await openLocal({ location: join(directory, 'source') })
        await source.kv.put('key', 'value')
        await source.backup(createWriteStream(file))
        freeMiB = Free.full
        await using store = await open(directory)
        const restore = () => ('cluster' in store ? store.cluster : store).restore(file)
        expect(await failureOf(restore())).to.be.instanceOf(NoSpaceError)
        freeMiB = Free.plenty
        await until(() => stateOf(store) === 'ok')
        await restore()
        expect(await store.kv.count({ prefix: '' })).to.equal(1)
      }))

    for (const target of ['keys', 'a view'])
      for (const moment of ['before it starts', 'while it runs'])
        it(`ends a job that writes to ${target} with the error, if the disk fills ${moment}`, () =>
          withTempDirectory(async (directory) => {
            freeMiB = moment === 'while it runs' ? Free.plenty : Free.full
            await using store = await open(directory)
            const output =
              target === 'keys' ? toKv({ prefix: 'counts/' }) : toKv(store.kv.view('counts/'), { mode: 'merge' })
            const job = store.mapReduce({ job: 'word-count', input: fromItems(['a b', 'b c']), output })
            for await (const event of job) {
              if (event.type !== 'task-started') continue
              freeMiB = Free.full
              await openDatabase.volume.refresh()
            }
            expect(await outcomeOf(job.result())).to.equal('NO_SPACE')
          }))
  })
