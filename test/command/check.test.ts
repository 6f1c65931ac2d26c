/** Runs `quorate check` against a cluster with real LevelDB directories and sockets. */
import { join } from 'node:path'
import { expect } from 'chai'
import { localDatabaseName } from '../../src/engine/directory/data-directory.js'
import { openLevel } from '../../src/engine/storage/leveldb/open-level.js'
import { type CheckReport, openLocal } from '../../src/index.js'
import { alterValue, statesOf } from '../cluster/check/support.js'
import { httpOf } from '../status/support/views.js'
import { endOf } from '../support/child.js'
import { TestCluster } from '../support/cluster.js'
import { until } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'
import { inProcess } from './in-process.js'
import { onTerminal, start } from './support.js'

async function alterIn(location: string, hasChecksum: boolean): Promise<void> {
  const database = await openLevel(location, { cacheBytes: 2 ** 20, writeBufferBytes: 2 ** 20 })
  await alterValue(database, 'key', 'X', hasChecksum).finally(() => database.close())
}

describe('quorate check', () => {
  it('reports a stale value with exit code 3, repairs it with progress, and exits with 1 if a node is down', async () => {
    const cluster = await TestCluster.open(3, { bootstrap: { groups: 1 } })
    try {
      const seed = cluster.addresses[0]!
      const quorate = (...words: string[]) => endOf(start(cluster.directory, ...words, '--seeds', seed))
      const first = cluster.nodes.get('n1')!
      await first.kv.put('key', 'value')
      expect((await first.cluster.check()).outcome).to.equal('equal')
      await cluster.stop('n3')
      await alterIn(join(cluster.directory, 'n3', 'state'), true)
      const third = await cluster.start('n3')
      await third.ready()
      const staleValue = async () => `${(await third.kv.get('key', { consistency: 'stale' }))?.value}`
      expect(await staleValue()).to.equal('valuX')

      const reported = await quorate('check', '--report-only', '--json', '--groups', '1')
      expect([reported.code, reported.error]).to.eql([3, ''])
      expect(statesOf(JSON.parse(reported.out) as CheckReport, 1)).to.equal('n1 equal, n2 equal, n3 odd')
      const status = await inProcess(cluster.directory, ['status', '--seeds', seed])
      expect(status.code).to.equal(1)
      expect(status.out).to.match(/last check of replicas at .* UTC: equal\nthe data of group 1 on n3 differs/)

      const screen = await onTerminal(cluster.directory, `quorate check --seeds ${seed}; echo "exit $?"`)
      expect(screen).to.include('\u001b[K100%: rebuilding group 1')
      expect(screen.split('\u001b[K').at(-1)).to.match(
        /^group 0: equal on n1, n2, n3 .*\ngroup 1: repaired\n.*\n.*\n {2}n3: odd, 1 key, differs in shard \d+, rebuilt\nall .*\nexit 0\n$/,
      )
      expect(await staleValue()).to.equal('value')
      const { text } = await httpOf(first, '/')
      expect(text).to.include('repaired; rebuilt: group 1 on n3').and.include('<td>n3</td><td>1</td><td>1</td>')

      await cluster.stop('n3')
      const interrupted = start(cluster.directory, 'check', '--seeds', seed)
      const ending = endOf(interrupted)
      await until(() => first.status().checks!.running.length > 0)
      interrupted.kill('SIGINT')
      expect(await ending).to.eql({ code: 'SIGINT', out: '', error: '' })
      const incomplete = await quorate('check', '--groups', '1')
      expect(incomplete.code).to.equal(1)
      expect(incomplete.out).to.include('group 1: incomplete: the replica of group 1 on n3 was not compared')
    } finally {
      await cluster.close()
    }
  })

  it('verifies a local store, and names a corrupt key', () =>
    withTempDirectory(async (directory) => {
      const store = await openLocal({ location: join(directory, 'data') })
      await store.kv.put('key', 'value').finally(() => store.close())
      const check = (...words: string[]) => endOf(start(directory, 'check', '--local', 'data', ...words))
      expect(await check()).to.eql({ code: 0, out: 'the store is healthy (1 key)\n', error: '' })
      await alterIn(join(directory, 'data', localDatabaseName), false)
      const { code, out } = await check()
      expect(code).to.equal(3)
      expect(out).to.match(/"key".*\nthe store is corrupt/s)
    }))
})
