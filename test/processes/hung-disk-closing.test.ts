/** Tests `close()` in real applications whose disks hang or are slow. */
import { once } from 'node:events'
import { appendFile, mkdir } from 'node:fs/promises'
import { createServer } from 'node:net'
import { join } from 'node:path'
import { expect } from 'chai'
import { freeAddresses } from '../../scripts/workspace.js'
import { maxStallMs } from '../../src/base/disk-wait.js'
import { systemRuntime } from '../../src/base/runtime.js'
import { pause } from '../../src/base/waiting.js'
import { lockDirectory } from '../../src/engine/directory/directory.js'
import { StallClock } from '../../src/engine/storage/stall-clock.js'
import { StorageCloser } from '../../src/engine/storage/storage-closer.js'
import { exitOf, forkChild, nextMessage, sendTo } from '../support/child.js'
import { until } from '../support/conditions.js'
import { thorough } from '../support/thorough.js'
import type { Command, StoreKind } from './support/closing-program.js'
import { concurrentScenarios, type Stage } from './support/scenarios.js'

const members = ['member with a thread', 'member without a thread'] as const

/** Starts an application whose store has acknowledged one write. */
async function startApplication({ directory, reaper, createDisk }: Stage, kind: StoreKind) {
  const location = join(directory, 'data')
  const address = (await freeAddresses(1))[0]!
  const disk = createDisk('data')
  const env = { ...process.env, ...disk.environment }
  const child = forkChild(new URL('support/closing-program.js', import.meta.url), [kind, location, address], {
    reaper,
    env,
  })
  const request = (command: Command) => {
    sendTo(child, command)
    return nextMessage<string>(child)
  }
  const run = async (...commands: Command[]) => {
    for (const command of commands) expect(await request(command), command).to.equal('done')
  }
  const expectStalledClose = async () => {
    expect(await request('close')).to.equal('DISK_STALLED')
    await run('awaitPending')
    expect(await request('open')).to.equal('FOLDER_IN_USE')
    expect(() => lockDirectory(location)).to.throw('is open in another process')
  }
  const expectFreePort = async () => {
    const [host, port] = address.split(':')
    const server = createServer().listen(Number(port), host)
    await once(server, 'listening')
    await once(server.close(), 'close')
  }
  /** Once the disk responds, the directory opens with its data, and nothing keeps the process from exiting. */
  const expectRecovery = async () => {
    disk.set('pass')
    await until(async () => (await request('open')) !== 'FOLDER_IN_USE', 'the directory is unlocked', undefined, 200)
    expect(await request('get')).to.equal('version 1')
    await run('close')
    child.disconnect()
    expect(await exitOf(child)).to.equal(0)
  }
  await run('open', 'put')
  return { location, disk, request, run, expectStalledClose, expectFreePort, expectRecovery }
}

describe('close()', () => {
  const scenario = concurrentScenarios(14)

  const hangs = [
    ...members.flatMap(
      (kind) =>
        [
          [kind, 'Raft log', '/segment-'],
          [kind, 'state', '/state/'],
          [kind, 'metadata', '/log/0'],
        ] as const,
    ),
    ['local store', 'state', '/local/'] as const,
  ]
  for (const [kind, part, pathPart] of hangs) {
    const title = `rejects and keeps the directory locked while the ${part} of a ${kind} hangs`
    scenario(thorough(title, kind === 'member without a thread' && part !== 'state'), async (stage) => {
      const application = await startApplication(stage, kind)
      application.disk.set('hang', { pathPart })
      await application.run('startPut')
      // The metadata is written during closing.
      if (part !== 'metadata') await until(() => application.disk.hasBlocked)
      await application.expectStalledClose()
      await application.expectFreePort()
      await application.expectRecovery()
    })
  }

  for (const kind of ['member with a thread', 'local store'] as const) {
    scenario(`rejects while a compaction of a ${kind} hangs`, async (stage) => {
      const application = await startApplication(stage, kind)
      application.disk.set('hang', { pathPart: '.ldb' })
      await until(() => application.run('putLarge').then(() => application.disk.hasBlocked))
      await application.expectStalledClose()
      await application.expectFreePort()
      await application.expectRecovery()
    })

    scenario(`rejects if a ${kind} cannot remove the files of its jobs`, async (stage) => {
      const application = await startApplication(stage, kind)
      await application.run('runJob')
      application.disk.set('dead', { pathPart: '/temporary' })
      expect(await application.request('close')).to.equal('DISK_STALLED')
      await application.expectFreePort()
      await application.expectRecovery()
    })
  }

  scenario("rejects while a read blocks the engine's thread", async (stage) => {
    const application = await startApplication(stage, 'member with a thread')
    // Opening moves the keys to a table, where the large values keep them out of the blocks that are cached.
    await application.run(...Array<Command>(20).fill('putLarge'), 'close', 'open', 'startPut', 'awaitPending')
    application.disk.set('dead', { pathPart: '.ldb' })
    await application.run('startGet')
    await until(() => application.disk.hasBlocked)
    await application.expectStalledClose()
    await application.expectRecovery()
  })

  for (const kind of [...members, 'local store'] as const) {
    const title = `succeeds for a ${kind} whose syncs take 3 seconds each`
    scenario(thorough(title, kind === 'member without a thread'), async (stage) => {
      const application = await startApplication(stage, kind)
      application.disk.set('slow', { delayMs: 3000 })
      await application.run('startPut', 'close')
      await lockDirectory(application.location).close()
      await application.expectRecovery()
    })
  }

  scenario('leaves the application a thread of the pool, however many writes hang', async (stage) => {
    const application = await startApplication(stage, 'member without a thread')
    await application.run('openOthers')
    application.disk.set('hang')
    await application.run('startPut', 'startOtherPuts')
    await application.expectStalledClose()
    await application.run('readFile')
  })

  scenario('waits for a long compaction whose table keeps growing', async ({ directory: location }) => {
    await mkdir(join(location, 'state'))
    const stalls = new StallClock(systemRuntime)
    await new StorageCloser(systemRuntime, { location, stalls, leveldb: { build: 'quorate' } }).run(async () => {
      for (let block = 0; block < 13; block++) {
        await appendFile(join(location, 'state/000007.ldb'), 'block')
        await pause(systemRuntime, maxStallMs / 10)
      }
    })
  })
})
