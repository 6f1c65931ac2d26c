/** Tests how `openNode` and `openLocal` handle numbers and paths in their options, and what is reported to a client. */
import { once } from 'node:events'
import { mkdir, readdir } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { fromItems, InvalidArgumentError, type MemberOptions, openLocal, openNode, toArray } from '../../src/index.js'
import { tcp } from '../../src/transport/tcp.js'
import { failureOf } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'
import { withSite } from '../support/site.js'

describe('opening a node', () => {
  it('refuses invalid numbers and roles before it creates a directory', () =>
    withSite(async (site) => {
      await site.assignAddresses('a')
      const wrong = [
        { tuning: { flushBytes: Number.NaN } },
        { tuning: { sessionTtlMs: -1 } },
        { tuning: { historyKeepMs: 0 } },
        { attemptTimeoutMs: Number.NaN },
        { openTimeoutMs: Number.NaN },
        { role: 'clinet' },
      ] as Partial<MemberOptions>[]
      for (const options of wrong) {
        const failure = await failureOf(site.open('a', { bootstrap: true, ...options }))
        expect(failure, JSON.stringify(options)).to.be.instanceOf(InvalidArgumentError)
      }
      expect(await readdir(site.directory)).to.deep.equal([])
    }))

  for (const historyKeepMs of [Number.MAX_SAFE_INTEGER, Number.POSITIVE_INFINITY])
    it(`accepts a historyKeepMs of ${historyKeepMs}`, () =>
      withSite(async (site) => {
        await site.assignAddresses('a')
        const { kv } = await site.open('a', { bootstrap: true, tuning: { historyKeepMs } })
        await kv.put('key', '1')
        await kv.watch({ key: 'key' }).ready
        expect((await kv.put('key', '2')).version).to.equal(2)
        expect(site.failures).to.deep.equal([])
      }))

  it('resolves the temporary directory once, like the data directory', () =>
    withTempDirectory(async (directory) => {
      const before = process.cwd()
      const elsewhere = join(directory, 'elsewhere')
      await mkdir(elsewhere)
      process.chdir(directory)
      const store = await openLocal({ location: 'data', temporaryFolder: 'scratch', workers: 1 })
      try {
        process.chdir(elsewhere)
        await store.mapReduce({ job: 'word-count', input: fromItems(['word']), output: toArray() }).result()
        expect(await readdir(elsewhere)).to.deep.equal([])
      } finally {
        await store.close().finally(() => process.chdir(before))
      }
    }))

  it('a client reports that its cluster has been replaced by another', () =>
    withSite(async (site) => {
      await site.assignAddresses('a')
      await site.open('a', { bootstrap: true })
      const client = await openNode({ role: 'client', transport: tcp(), seeds: [site.address('a')] })
      site.nodes.set('client', client)
      const refused = once(client, 'refused')
      await site.wipe('a')
      await site.open('a', { bootstrap: true })
      expect((await refused)[0].detail).to.include('belongs to another cluster')
      expect(
        client
          .status()
          .troubles.map(({ text }) => text)
          .join(),
      ).to.include('belongs to another cluster')
    }))
})
