/** Checks the indexes, page cursors and schemas of a rich fixture. */
import { expect } from 'chai'
import { pagers, schemaViews, show, showAll, views } from '../../../scripts/fixtures/declarations.js'
import { UniqueIndexError } from '../../../src/index.js'
import { outcomeOf } from '../../integration/views/support.js'
import { failureOf, until } from '../../support/conditions.js'
import type { OpenFixture } from '../support.js'

const userOf = (name: string) => ({ email: `${name}@example.org`, city: 'Rome', age: 50 })

export function checkViews(fixture: OpenFixture): void {
  const { indexes, schemas } = fixture.content

  if (schemas)
    it('reads the values of schemas and of MessagePack as the release did', async () => {
      for (const [name, values] of Object.entries(schemas))
        expect(await showAll(schemaViews[name as keyof typeof schemas](fixture.store.kv).scan())).to.deep.equal(values)
    })

  if (indexes === undefined) return

  it('scans indexes and composite keys as the release did', async () => {
    const { kv } = fixture.store
    expect({
      email: await showAll(views.users(kv).indexes.email.scan()),
      cityAndAge: await showAll(views.users(kv).indexes.cityAndAge.scan()),
      parts: await showAll(views.parts(kv).scan()),
      provisional: await showAll(views.provisional(kv).indexes.email.scan()),
      ...(indexes.scans.seat && { seat: await showAll(views.tickets(kv).indexes.seat.scan()) }),
    }).to.deep.equal(indexes.scans)
  })

  it('continues from the cursors of pages', async () => {
    for (const { pager, cursor, entries } of indexes.pages) {
      const page = await pagers[pager](fixture.store.kv, cursor)
      expect(show(page.entries.map(({ key }) => key)), pager).to.equal(entries)
    }
  })

  it('refuses the puts that would bypass its built and provisional indexes', async () => {
    const { store } = fixture
    for (const { prefix } of [views.users(store.kv), views.provisional(store.kv)]) {
      const put = () => outcomeOf(store.kv.put(`${prefix}plain`, '', { ifVersion: 9 }))
      const isRefused = async () => (await put()) === 'INDEX_MISMATCH'
      // The releases before 0.5.0 stored no guards, and a cluster adds them in the background.
      if ('cluster' in store && fixture.content.savedAtMs === undefined) await until(isRefused)
      expect(await isRefused(), prefix).to.equal(true)
    }
  })

  it('enforces and maintains its built and provisional indexes', async () => {
    const { kv } = fixture.store
    for (const view of [views.users(kv), views.provisional(kv)]) {
      expect(await failureOf(view.put('copy', userOf('ada')))).to.be.instanceOf(UniqueIndexError)
      await view.put('ada', userOf('renamed'))
      await view.put('copy', userOf('ada'))
      expect((await view.indexes.email.get('ada@example.org'))?.key).to.equal('copy')
      expect((await view.indexes.email.get('renamed@example.org'))?.key).to.equal('ada')
    }
    // The entry that a write has left behind does not hold its index key.
    await views.users(kv).put('heir', userOf('gone'))
    if (indexes.scans.seat)
      expect(await failureOf(views.tickets(kv).put('late', { seats: ['12B'] }))).to.be.instanceOf(UniqueIndexError)
  })

  it('refuses lookups in incomplete indexes, and finishes their builds and drops', async () => {
    const { kv } = fixture.store
    const [failed, building, dropping] = [views.failed(kv), views.building(kv), views.dropping(kv)]
    for (const view of [failed, building, dropping])
      expect(await failureOf(view.indexes.email.count()), view.prefix).to.include({ code: 'INDEX_NOT_READY' })
    await kv.delete('failed/twin')
    await Promise.all([failed.buildIndexes(), building.buildIndexes(), dropping.dropIndex('email')])
    expect(await failed.indexes.email.count()).to.equal(1)
    expect(await building.indexes.email.count()).to.equal(indexes.unfinishedCount)
    expect(await kv.count({ prefix: 'quorate/index/{dropping}/\0\x15' })).to.equal(0)
  })
}
