/** Checks the keys of a rich fixture, its unfinished transactions, and its watch cursors. */
import { expect } from 'chai'
import { textOf } from '../../../scripts/fixtures/declarations.js'
import { eventsFrom } from '../../support/release-directories.js'
import { checkListing, type OpenFixture } from '../support.js'

export function checkKeys(fixture: OpenFixture): void {
  const { listing, keys, transactions, skippingCursor } = fixture.content

  it('has every key with its value, version, revision and TTL, and no other', () =>
    checkListing(fixture.store.kv, listing))

  it('resumes a watch', async () => {
    expect(await eventsFrom(fixture.store.kv, keys.cursor, keys.events.length)).to.have.members([...keys.events])
  })

  if (transactions)
    it('finishes the decided transactions, aborts the others, and unlocks their keys', async () => {
      for (const { keys, isDecided } of transactions) {
        const values = await fixture.store.kv.transaction(async (tx) => {
          const entries = await Promise.all(keys.map((key) => tx.get(key)))
          for (const key of keys) tx.put(key, 'later')
          return entries.map((entry) => textOf(entry!.value))
        })
        expect(values, keys[0]).to.deep.equal(isDecided ? ['new', 'new'] : ['old', 'old'])
      }
    })

  if (skippingCursor)
    it("resumes from a snapshot's cursor, and skips the transaction that the snapshot has shown", async () => {
      const { cursor, prefix, nextKey } = skippingCursor
      const { kv } = fixture.store
      // Only the events of one shard are ordered, so each key gets a last event that any other one would precede.
      const written: string[] = []
      for await (const { key } of kv.scan({ prefix })) written.push(textOf(key))
      for (const key of written) await kv.delete(key)
      expect(await eventsFrom(kv, cursor, written.length + 1, prefix)).to.have.members([
        `put ${nextKey} new`,
        ...written.map((key) => `delete ${key}`),
      ])
    })
}
