/** Tests `cluster.check` with real LevelDB directories and sockets. test/cluster/check covers its decisions. */
import { randomBytes } from 'node:crypto'
import { createWriteStream } from 'node:fs'
import { open, readdir, readFile, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { openNode, type QuorateError } from '../../../src/index.js'
import { tcp } from '../../../src/transport/tcp.js'
import { flipBitInTables, listTables, tablesOf, withLevel } from '../../engine/support/state-damage.js'
import { TestCluster, withCluster } from '../../support/cluster.js'
import { failureOf } from '../../support/conditions.js'

describe('cluster.check', () => {
  it('works right after the bootstrap, and leaves the store empty for scans, backups and a restore', () =>
    withCluster(3, async ({ nodes, directory }) => {
      const { cluster, kv } = nodes.get('n2')!
      expect((await cluster.check()).outcome).to.equal('equal')
      const backup = join(directory, 'backup')
      expect([await kv.count(), (await cluster.backup(createWriteStream(backup))).entries]).to.eql([0, 0])
      await cluster.restore(backup)
    }))

  it('repairs a table that holds several groups, and warns of a corrupt segment of the log', async () => {
    const cluster = await TestCluster.open(3, { bootstrap: { groups: 3 } })
    try {
      const first = cluster.nodes.get('n1')!
      const value = randomBytes(32)
      await Promise.all(Array.from({ length: 12 }, (_, at) => first.kv.put(`key ${at}`, at === 0 ? value : 'value')))
      await first.cluster.check()
      await cluster.stop('n3')
      const tables = await tablesOf(join(cluster.directory, 'n3'))
      await (await cluster.start('n3')).ready()
      for (const table of tables) await rm(table)
      const log = join(cluster.directory, 'n2', 'log')
      for (const segment of (await readdir(log)).filter((name) => name.startsWith('segment-'))) {
        const at = (await readFile(join(log, segment))).indexOf(value)
        await using file = await open(join(log, segment), 'r+')
        if (at >= 0) await file.write(Uint8Array.of(value[0]! ^ 1), 0, 1, at)
      }
      const { outcome, groups } = await first.cluster.check()
      expect(outcome, JSON.stringify(groups)).to.equal('repaired')
      expect(groups.flatMap(({ warnings = [] }) => warnings).join()).to.match(/^n2: the file segment-.* was corrupt/)
    } finally {
      await cluster.close()
    }
  })

  it('waits until a corrupt table is gone, even if it holds no record of any replica', () =>
    withCluster(3, async (cluster) => {
      const admin = cluster.nodes.get('n1')!.cluster
      await admin.check()
      await cluster.stop('n3')
      const location = join(cluster.directory, 'n3')
      // Like the state that a snapshot has replaced, this record is deleted but still in a table.
      const [key, value] = [Buffer.of(0xff), randomBytes(64)]
      await withLevel(location, async (level) => {
        // A scan reads up to the next key. This one fills a block, so that no scan finds the damage before the check.
        await level.put(Buffer.of(0xfe), randomBytes(5000))
        await level.put(key, value)
        await level.del(key)
      })
      expect(await flipBitInTables(location, value)).to.have.length(1)
      const damaged = await cluster.start('n3')
      await damaged.ready()
      // The other nodes verify these keys before the replacement, so a check that did not wait would finish first.
      await Promise.all(Array.from({ length: 5000 }, (_, at) => damaged.kv.put(`key ${at}`, 'value')))
      const codes: string[] = []
      damaged.on('failure', (error) => codes.push((error as QuorateError).code))
      const { outcome, groups } = await admin.check({ groups: [0] })
      expect(outcome, JSON.stringify(groups)).to.equal('repaired')
      expect(codes).to.include('CORRUPTION')
      for (const table of await listTables(location))
        expect((await readFile(table)).includes(value.subarray(40)), table).to.equal(false)
    }))

  it('is not allowed for a restricted client', async () => {
    const [secret, readerSecret] = ['s'.repeat(32), 'r'.repeat(32)]
    const clients = [{ secret: readerSecret, readOnly: true }]
    const cluster = await TestCluster.open(1, { transport: (listen) => tcp({ listen, secret, clients }) })
    try {
      await using reader = await openNode({
        role: 'client',
        seeds: cluster.addresses,
        transport: tcp({ secret: readerSecret }),
      })
      expect(await failureOf(reader.cluster.check())).to.include({ code: 'NOT_ALLOWED' })
    } finally {
      await cluster.close()
    }
  })
})
