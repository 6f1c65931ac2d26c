/** Contending calls on the store in memory take turns, although its clock stands still. */
import { expect } from 'chai'
import { openMemory } from '../../src/testing/index.js'
import { burst } from '../support/store-operations.js'

describe('contention in a store in memory', () => {
  it('runs the functions of a burst on one key at most twice', async () => {
    await using store = await openMemory()
    const view = store.kv.view<number>('n/')
    let runs = 0
    const next = (entry?: { value: number }) => {
      runs++
      return (entry?.value ?? 0) + 1
    }
    await burst(200, () => view.update('a', next))
    await burst(200, () => view.transaction(async (within) => within.put('a', next(await within.get('a')))))
    expect(await view.get('a')).to.include({ value: 400 })
    expect(runs).to.be.at.most(800)
  })

  it('lets a function update its own key in its turn', async () => {
    await using store = await openMemory()
    let runs = 0
    const entry = await store.kv.update('a', async () => {
      if (++runs < 3) await store.kv.update('a', () => 'inner')
      return 'outer'
    })
    expect(entry).to.include({ version: 3 })
  })
})
