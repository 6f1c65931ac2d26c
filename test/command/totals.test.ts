/** Tests the command `totals`, and that totals stay right when other commands copy or restore keys. */
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { fromLatin1 } from '../../src/base/bytes.js'
import { type LocalStore, type Node, openLocal } from '../../src/index.js'
import { totalsRootOf } from '../../src/view/stored-totals.js'
import { failureOf } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'
import { inProcess } from './in-process.js'
import { withNode } from './with-node.js'

type AnyStore = Pick<Node | LocalStore, 'kv' | 'totals'>

const ordersOf = ({ kv }: AnyStore, prefix = 'orders/') => kv.view<number>(prefix).withKeyParts<[string, number]>()
const declare = (store: AnyStore, prefix?: string, name = 'spending') =>
  store.totals(ordersOf(store, prefix), name, (cents, [customer]) => [customer, { cents }])

async function sumsIn(store: AnyStore): Promise<Record<string, number>> {
  await using totals = await declare(store)
  return Object.fromEntries((await Array.fromAsync(totals.scan())).map(({ key, value }) => [key, value.cents]))
}

/** Runs a function with the local store of this name, which is closed afterwards. */
async function inStore<Result>(directory: string, name: string, use: (store: LocalStore) => Promise<Result>) {
  await using store = await openLocal({ location: join(directory, name) })
  return await use(store)
}

async function succeeds(directory: string, line: string): Promise<string> {
  const { code, out, error } = await inProcess(directory, line.split(' '))
  expect([code, error], line).to.deep.equal([0, ''])
  return out
}

describe('quorate totals', () => {
  it('shows the state and the lag, and the key at which totals have stopped', () =>
    withTempDirectory((directory) =>
      withNode(async (node, address) => {
        const run = (line: string) => succeeds(directory, `${line} --seeds ${address}`)
        await ordersOf(node, 'idle/').put(['ada', 1], 5)
        await (await declare(node, 'idle/', 'a\n\u001b[2J')).close()
        for (const id of [2, 3]) await ordersOf(node, 'idle/').put(['ada', id], 5)
        await using spending = await declare(node)
        await ordersOf(node).put(['ada', 1], 0.5)
        expect(await failureOf(spending.get('ada'))).to.include({ code: 'TOTALS_STOPPED' })

        const [idle, stopped] = (await run('totals')).split('\n')
        expect(idle).to.equal('idle/  a\\u000a\\u001b[2J  ready: 1 value, lag 2 writes')
        expect(stopped).to.match(
          /^orders\/ {2}spending {2}stopped: 1 value, 1 failed, lag 0 writes; at .*\["ada",1\]: .*0\.5/,
        )
        const { failure, ...status } = JSON.parse(await run('totals or --json'))
        expect(status).to.deep.equal(await spending.status())
        await run(`put --parts ${failure.printedKey} 50`)
        expect(await spending.get('ada')).to.deep.equal({ cents: 50 })
        expect(await run('totals orders/')).to.equal('orders/  spending  ready: 1 value, lag 0 writes\n')

        expect(await run('totals orders/ --drop spending')).to.equal('orders/  spending  dropped\n')
        expect(await failureOf(spending.get('ada'))).to.include({ code: 'TOTALS_DROPPED' })
      }),
    ))

  it('drops only the named totals of the matching views, even if their record is missing or unreadable', () =>
    withTempDirectory(async (directory) => {
      await inStore(directory, 'data', async (store) => {
        for (const view of ['t/a/o/', 't/b/o/', 't/ü/o/', 't/a/o/old/']) {
          await ordersOf(store, view).put(['ada', 1], 5)
          await (await store.totals(store.kv.view(view), 'n', () => ['all', { n: 1 }])).close()
        }
        await (await declare(store, 't/b/o/', 'n2')).close()
        await store.kv.delete(fromLatin1(totalsRootOf('t/a/o/', 'n')))
        await store.kv.put(fromLatin1(totalsRootOf('t/b/o/', 'n')), 'junk')
      })
      const dropped = await succeeds(directory, 'totals t/*/o/ --drop n --local data')
      expect(dropped).to.equal('t/a/o/  n  dropped\nt/b/o/  n  dropped\nt/ü/o/  n  dropped\n')
      expect(await succeeds(directory, 'totals --local data')).to.match(
        /^t\/a\/o\/old\/ {2}n {2}.*\nt\/b\/o\/ {2}n2 .*\n$/,
      )
      const again = await inProcess(directory, 'totals t/*/o/ --drop n --local data'.split(' '))
      expect([again.code, again.error]).to.deep.equal([1, 'quorate totals: No view "t/*/o/" has the totals "n"\n'])
      expect(await inProcess(directory, 'totals --drop n --local data'.split(' '))).to.include({ code: 2 })
      for (const name of ['n', 'n2']) await succeeds(directory, `totals * --drop ${name} --local data`)
      expect(await succeeds(directory, 'scan quorate/totals/ --local data')).to.equal('')
    }))
})

describe('totals', () => {
  const fill = (orders: Record<string, number>) => async (store: AnyStore) => {
    for (const [customer, cents] of Object.entries(orders)) await ordersOf(store).put([customer, 1], cents)
    expect(await sumsIn(store)).to.deep.equal(orders)
  }

  it('count an import, into a new store or one that has them, and are never imported themselves', () =>
    withTempDirectory(async (directory) => {
      await inStore(directory, 'source', fill({ ada: 1, eve: 2 }))
      await inStore(directory, 'used', fill({ ada: 10, bob: 20 }))
      expect(await succeeds(directory, 'export all.jsonl --local source')).to.equal('all.jsonl: 2 keys exported\n')
      for (const name of ['new', 'used']) await succeeds(directory, `import all.jsonl --local ${name}`)
      expect(await inStore(directory, 'new', sumsIn)).to.deep.equal({ ada: 1, eve: 2 })
      expect(await inStore(directory, 'used', sumsIn)).to.deep.equal({ ada: 1, bob: 20, eve: 2 })

      const scanned = await succeeds(directory, 'scan --json --local source')
      expect(scanned).to.include('quorate/totals/')
      await writeFile(join(directory, 'scanned.jsonl'), scanned)
      const refused = await inProcess(directory, 'import scanned.jsonl --local used'.split(' '))
      expect([refused.code, refused.error.includes('are reserved')]).to.deep.equal([2, true])
      await inProcess(directory, 'import scanned.jsonl --skip-bad-records 100 --local used'.split(' '))
      expect(await inStore(directory, 'used', sumsIn)).to.deep.equal({ ada: 1, bob: 20, eve: 2 })
    }))

  it('count the restore of some keys and of a whole store, and cannot be restored by themselves', () =>
    withTempDirectory(async (directory) => {
      await inStore(directory, 'data', fill({ ada: 1, eve: 2 }))
      // The backup holds totals that are behind their view.
      await succeeds(directory, 'put --parts orders/["eve",1] 3 --local data')
      await succeeds(directory, 'backup saved --local data')
      await inStore(directory, 'data', fill({ ada: 10, bob: 20, eve: 30 }))
      await succeeds(directory, 'restore saved --prefix orders/ --local data')
      await succeeds(directory, 'restore saved --local new')
      for (const name of ['data', 'new'])
        expect(await inStore(directory, name, sumsIn)).to.deep.equal({ ada: 1, eve: 3 })
      const refused = await inProcess(directory, 'restore saved --prefix quorate/totals/ --local data'.split(' '))
      expect([refused.code, refused.error.includes('only into a new store')]).to.deep.equal([2, true])
    }))
})
