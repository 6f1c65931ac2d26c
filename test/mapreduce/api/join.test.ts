/** Tests `defineJoin` with inner, left and full joins of two files, and with invalid definitions. */
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { defineJoin, fromFiles, toArray } from '../../../src/mapreduce/index.js'
import { RunnerCluster } from '../support/cluster.js'

const kinds = ['inner', 'left', 'full'] as const

describe('defineJoin', () => {
  it('pairs each record with all its matches, and keeps unmatched records according to `keep`', async () => {
    const jobs = Object.fromEntries(
      kinds.map((keep) => [`joined-${keep}`, new URL(`../../fixtures/jobs/joined.js?${keep}`, import.meta.url)]),
    )
    const cluster = await RunnerCluster.start({ nodes: 1, workers: 1, options: () => ({ jobs }) })
    try {
      const paths = ['orders.csv', 'customers.csv'].map((name) => join(cluster.directory, name))
      await writeFile(paths[0]!, 'customer,amount\n1,10\n2,20\n1,11\n4,40\n1,0\n')
      await writeFile(paths[1]!, 'id,name\n1,Ada\n3,Eve\n1,Ann\n2,Bob\n')
      const inner = ['1 10 Ada', '1 10 Ann', '1 11 Ada', '1 11 Ann', '2 20 Bob']
      const expected = {
        inner,
        left: [...inner, '4 40 undefined'],
        full: [...inner, '3 undefined Eve', '4 40 undefined'],
      }
      for (const keep of kinds) {
        for (const engine of ['threads', 'inline'] as const) {
          const job = { job: `joined-${keep}`, input: fromFiles(paths), output: toArray<string, string>(), engine }
          const { output } = await cluster.first.runner.run({ ...job, reducers: 1 }).result()
          expect(
            output.pairs.map((pair) => pair.join(' ')),
            `${keep} ${engine}`,
          ).to.deep.equal(expected[keep])
        }
      }
    } finally {
      await cluster.close()
    }
  })

  it('refuses an invalid definition', () => {
    const good = { name: 'join', left: () => 'a', right: () => 'a', join: () => 1 }
    expect(defineJoin(good).name).to.equal('join')
    for (const wrong of [{ keep: 'outer' }, { left: undefined }, { join: 'a' }, { map: () => {} }])
      expect(() => defineJoin({ ...good, ...wrong } as never), JSON.stringify(wrong))
        .to.throw('Invalid join definition')
        .with.property('code', 'INVALID_JOB')
  })
})
