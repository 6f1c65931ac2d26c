/**
 * Tests backups of running clusters on real disks and sockets. Each backup is consistent at a point in time, and can be
 * restored into a new store of any shape.
 */
import { createWriteStream } from 'node:fs'
import { readFile, rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { Writable } from 'node:stream'
import { expect } from 'chai'
import { RefusedError, UnavailableError } from '../../../src/base/errors.js'
import { runCommand } from '../../../src/command/command.js'
import { commands } from '../../../src/command/commands.js'
import type { OpenDatabase } from '../../../src/engine/storage/leveldb/database.js'
import { openLevel } from '../../../src/engine/storage/leveldb/open-level.js'
import { type Node, openLocal, verifyBackup } from '../../../src/index.js'
import { assertPointInTime, type BackupContent, readRestored } from '../../processes/support/point-in-time.js'
import { TestCluster, withCluster } from '../../support/cluster.js'
import { failureOf, until } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import { quickTimers } from '../../support/timers.js'

/**
 * Opens a cluster with other numbers of groups and shards. It records no history, which would lack the restored writes.
 */
async function withNewCluster(use: (node: Node) => Promise<void>): Promise<void> {
  const cluster = await TestCluster.open(2, { bootstrap: { groups: 2, shards: 16 }, node: { tuning: quickTimers } })
  try {
    await use(cluster.nodes.get('n1')!)
  } finally {
    await cluster.close()
  }
}

async function run(...words: string[]): Promise<{ code: number; text: string }> {
  const lines: string[] = []
  const report = (line: string) => lines.push(line)
  const code = await runCommand(commands, words, { out: report, error: report })
  return { code, text: lines.join('\n') }
}

describe('backups of a cluster', () => {
  it('capture a point in time under load, and restore into clusters and local stores of other layouts', () =>
    withTempDirectory((directory) =>
      withCluster(
        3,
        async (cluster) => {
          const nodes = [...cluster.nodes.values()]
          const history = cluster.history!
          let isDone = false
          const keys = Array.from({ length: 9 * 7 }, (_, at) => `load ${at % 9} ${at % 7}`)
          // Each client cycles through all groups, and reads another client's keys.
          const load = Array.from({ length: 9 }, async (_, client) => {
            const { kv } = nodes[client % nodes.length]!
            for (let count = 0; !isDone; count++) {
              await kv.put(`load ${client} ${count % 7}`, `${count}`)
              await kv.get(`load ${(client + 1) % 9} ${count % 7}`)
            }
          })
          const taken: { readonly file: string; readonly startMs: number; readonly endMs: number }[] = []
          for (let number = 0; number < 4; number++) {
            const file = join(directory, `backup-${number}`)
            const startMs = history.now()
            await nodes[number % 3]!.cluster.backup(createWriteStream(file))
            taken.push({ file, startMs, endMs: history.now() })
          }
          isDone = true
          await Promise.all(load)
          const contents: BackupContent[] = []
          for (const [number, { file, ...times }] of taken.entries()) {
            const store = await openLocal({ location: join(directory, `local-${number}`), shards: 5 })
            try {
              await store.restore(file)
              contents.push({ ...times, reads: await readRestored(store.kv, keys) })
            } finally {
              await store.close()
            }
          }
          const { file, ...times } = taken.at(-1)!
          await withNewCluster(async ({ kv, cluster: administration }) => {
            await administration.restore(file)
            expect(await kv.count()).to.be.greaterThan(0)
            contents.push({ ...times, reads: await readRestored(kv, keys) })
          })
          assertPointInTime(history.operations, contents)
        },
        { groups: 3 },
        { tuning: quickTimers },
      ),
    ))

  it('preserve versions, TTLs and increasing tokens, and omit keys that are attached to leases', () =>
    withTempDirectory((directory) =>
      withNewCluster(async ({ kv, locks, cluster: administration }) => {
        const file = join(directory, 'backup')
        const local = await openLocal({ location: join(directory, 'local') })
        const lease = local.kv.lease({ ttlMs: 60_000 })
        await local.kv.put('twice', 'a')
        const { revision } = await local.kv.put('twice', 'b')
        await local.kv.put('ending', 'x', { ttlMs: 3_600_000 })
        await local.kv.put('held', 'x', { lease })
        const held = await local.lock('job').acquire()
        await local.backup(createWriteStream(file))
        await held.release()
        await lease.revoke()
        await local.close()
        expect(await administration.restore(file)).to.include({ entries: 4 })
        expect(await kv.get('twice')).to.include({ version: 2, revision })
        expect(await kv.ttlMs('ending')).to.be.within(3_000_000, 3_600_000)
        expect(await kv.get('held')).to.equal(undefined)
        const free = await locks.tryAcquire('job')
        expect(free!.token > held.token).to.equal(true)
        await free!.release()
        const next = await kv.put('twice', 'c')
        expect([next.version, next.revision > 2 ** 32]).to.deep.equal([3, true])
        const again = await administration.restore(file).catch((error: unknown) => error)
        expect(again).to.be.instanceOf(RefusedError).with.property('code', 'NOT_EMPTY')
      }),
    ))

  it('stop on an abort, a timeout or a failed stream, and restoring a corrupt one changes nothing', () =>
    withTempDirectory((directory) =>
      withCluster(1, async (cluster) => {
        const { kv, cluster: administration } = cluster.nodes.get('n1')!
        const stuck = () => new Writable({ highWaterMark: 1, write: () => {} })
        expect(await failureOf(administration.backup(stuck(), { timeoutMs: 50 }))).to.be.instanceOf(UnavailableError)
        const reason = new Error('enough')
        const signal = AbortSignal.abort(reason)
        expect(await failureOf(administration.backup(stuck(), { signal }))).to.equal(reason)
        const full = new Writable({ write: (_chunk, _encoding, done) => done(new Error('no space')) })
        expect(`${await failureOf(administration.backup(full))}`).to.contain('no space')
        const file = join(directory, 'backup')
        await administration.backup(createWriteStream(file))
        await writeFile(file, (await readFile(file)).subarray(0, -3))
        expect(await failureOf(administration.restore(file))).to.have.property('code', 'BAD_BACKUP')
        expect(await kv.put('k', 'v')).to.deep.equal({ version: 1, revision: 1 })
      }),
    ))

  it('wait for a node that lacks disk space for a checkpoint', () => {
    let attempts = 0
    const openDatabase: OpenDatabase = async (location, options) => {
      const database = await openLevel(location, options)
      const copy = (to: string) => {
        attempts++
        return database.copy!(to)
      }
      return { ...database, copy }
    }
    const run = (directory: string) =>
      withCluster(
        1,
        async ({ nodes, directory: nodeDirectories }) => {
          const { kv, cluster: administration } = nodes.get('n1')!
          const file = join(directory, 'backup')
          await kv.put('k', 'v')
          // A file in place of the checkpoint directory makes every checkpoint fail.
          const copies = join(nodeDirectories, 'n1', 'quorate-copies')
          await writeFile(copies, '')
          const error = await failureOf(administration.backup(createWriteStream(file), { timeoutMs: 200 }))
          expect(error).to.be.instanceOf(UnavailableError).with.property('code', 'TIMEOUT')
          const before = attempts
          const backup = administration.backup(createWriteStream(file))
          await until(() => attempts > before + 1, 'it tries again')
          await rm(copies)
          expect(await backup).to.include({ entries: 1 })
        },
        {},
        { openDatabase },
      )
    return withTempDirectory(run)
  })

  it('are created, verified and restored on the command line, which reports errors in one line', () =>
    withTempDirectory((directory) =>
      withCluster(1, async (cluster) => {
        const file = join(directory, 'backup')
        const seeds = cluster.addresses.join()
        await cluster.nodes.get('n1')!.kv.put('k', 'v')
        expect(await run('backup', file, '--seeds', seeds)).to.deep.include({ code: 0 })
        expect((await run('verify', file)).text).to.contain('is intact: 1 entries')
        expect(await run('restore', file, '--local', join(directory, 'local'))).to.deep.include({ code: 0 })
        expect((await verifyBackup(file)).entries).to.equal(1)
        expect((await run('restore', file, '--seeds', seeds)).text).to.match(/^quorate restore: .*NOT_EMPTY\)$/)
        expect(await run('verify', join(directory, 'nothing'))).to.deep.include({ code: 1 })
        expect(await run('backup', file)).to.deep.include({ code: 2 })
        expect(await run('backup', file, '--sedes', seeds)).to.deep.include({ code: 2 })
        expect(await run('bakcup')).to.deep.include({ code: 2 })
        expect((await run('--help')).text).to.contain('restore')
        expect((await run('backup', '--help')).text).to.contain('--seeds')
      }),
    ))
})
