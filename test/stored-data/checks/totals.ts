/** Checks the totals of a rich fixture. */
import { expect } from 'chai'
import { show, showAll, totals, totalsViews } from '../../../scripts/fixtures/declarations.js'
import { failureOf, until } from '../../support/conditions.js'
import type { OpenFixture } from '../support.js'

export function checkTotals(fixture: OpenFixture): void {
  const content = fixture.content.totals
  if (content === undefined) return

  it('catches up with the writes that its totals have missed, and takes back what they had counted', async () => {
    await using spending = await totals.lagging(fixture.store)
    expect(await showAll(spending.scan())).to.deep.equal(content.current)
    await totalsViews.lagging(fixture.store.kv).delete('built')
    await totalsViews.lagging(fixture.store.kv).delete('long '.repeat(40))
    expect(await showAll(spending.scan())).to.deep.equal([show([['eve', true], { cents: 7, large: 7n << 60n }])])
  })

  it('keeps totals stopped until their value is corrected', async () => {
    await using spending = await totals.stopped(fixture.store)
    const error = await failureOf(spending.get('ada'))
    expect(error).to.include({ code: 'TOTALS_STOPPED' })
    expect(`${error}`).to.include('fraction')
    await totalsViews.stopped(fixture.store.kv).put('fraction', { customer: 'ada', cents: 2 })
    await until(async () => (await spending.status()).state === 'ready', 'the totals to recover', 90_000, 50)
    expect(await spending.get('ada')).to.deep.equal({ cents: 3 })
  })

  it('finishes the build of totals, and counts each value once', async () => {
    await using spending = await totals.unfinished(fixture.store)
    const half = { cents: content.unfinishedCount / 2 }
    expect([await spending.get('0'), await spending.get('1')]).to.deep.equal([half, half])
  })
}
