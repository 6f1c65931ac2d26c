/**
 * Runs the key-value suite, locks and jobs on a local store. No layer above the store may notice a difference from a
 * cluster.
 */
import { join } from 'node:path'
import { expect } from 'chai'
import { fromKv, type LocalStore, openLocal, toArray } from '../../../src/index.js'
import { createLocks } from '../../../src/lock/index.js'
import { defaultLimits } from '../../../src/protocol/limits.js'
import { withTempDirectory } from '../../support/directories.js'
import { kvSuite } from '../../support/kv-suite/kv-suite.js'
import { thorough } from '../../support/thorough.js'

for (const shards of [1, 64]) {
  describe(thorough(`a local store of ${shards} shards`, shards === 1), () => {
    let store: LocalStore
    let done: () => void
    let removed: Promise<void>
    before(async () => {
      await new Promise<void>((opened, failed) => {
        removed = withTempDirectory(async (location) => {
          store = await openLocal({ location, shards })
          opened()
          await new Promise<void>((resolve) => {
            done = resolve
          })
          await store.close()
        })
        removed.catch(failed)
      })
    })
    after(async () => {
      done()
      await removed
    })

    kvSuite({
      describe,
      it,
      name: `a local store of ${shards} shards`,
      manifest: { manyClients: true, cut: false, crossShard: shards === 1, store: true },
      create: () => ({ kv: store.kv, another: async () => store.another(), ...defaultLimits }),
    })
  })
}

async function withStore(run: (store: LocalStore) => Promise<void>): Promise<void> {
  await withTempDirectory(async (location) => {
    const jobs = { 'count-words': new URL('../../../examples/jobs/count-words.js', import.meta.url) }
    const store = await openLocal({ location: join(location, 'data'), jobs, workers: 1 })
    try {
      await run(store)
    } finally {
      await store.close()
    }
  })
}

describe('on a local store', () => {
  it('locks are mutually exclusive, and successive holders get increasing tokens', () =>
    withStore(async (store) => {
      const all = [store.locks, createLocks(store.another()), createLocks(store.another())]
      const tokens: bigint[] = []
      let inside = 0
      await Promise.all(
        all.flatMap((locks) =>
          [1, 2, 3].map(() =>
            locks.lock('report').run(async ({ token }) => {
              expect(++inside).to.equal(1)
              await store.kv.put('work', 'done')
              tokens.push(token)
              inside--
            }),
          ),
        ),
      )
      expect(tokens).to.have.length(9)
      expect(
        tokens.every((token, at) => at === 0 || token > tokens[at - 1]!),
        `${tokens}`,
      ).to.equal(true)
      await Promise.all(all.map((locks) => locks.close()))
    }))

  for (const engine of ['inline', 'threads'] as const) {
    it(`jobs run with engine: ${engine}`, () =>
      withStore(async (store) => {
        await store.kv.put('doc/1', 'one two two')
        await store.kv.put('doc/2', 'two one two')
        const { output } = await store
          .mapReduce({ job: 'count-words', input: fromKv({ prefix: 'doc/' }), output: toArray(), engine })
          .result()
        expect(output.pairs).to.have.deep.members([
          ['one', 2],
          ['two', 4],
        ])
      }))
  }
})
