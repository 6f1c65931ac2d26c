/** Checks the record table against a model: its contents, its unflushed changes and its size limit. */

import { expect } from 'chai'
import type { Writer } from '../../../../src/base/codec.js'
import { RecordTable, type Slot, type StateRecord } from '../../../../src/engine/storage/state/record-table.js'
import { SeededRandom } from '../../../../src/testing/seeded-random.js'
import { newSeed } from '../../../support/seed.js'

class TestRecord implements StateRecord {
  text: string

  constructor(text: string) {
    this.text = text
  }

  get sizeBytes(): number {
    return this.text.length
  }

  encode(writer: Writer): void {
    writer.raw(Buffer.from(this.text))
  }
}

const get = (table: RecordTable, key: string) => table.find(key)?.record
const textOf = (record: StateRecord | null | undefined) => (record instanceof TestRecord ? record.text : record)

describe('RecordTable', () => {
  const modelSeed = newSeed()
  it(`matches a model under random operations, and never evicts an unflushed record (seed ${modelSeed})`, () => {
    const random = new SeededRandom(modelSeed)
    const below = (bound: number) => Math.floor(random.next() * bound)
    const table = new RecordTable(() => 2000)
    const database = new Map<string, string>()
    /** The unflushed changes of the frozen and the active generation. */
    let frozen = new Map<string, string | null>()
    let active = new Map<string, string | null>()
    const look = (key: string) => {
      const known = get(table, key)
      if (known !== undefined) return textOf(known)
      const stored = database.get(key)
      table.cache(key, stored === undefined ? null : new TestRecord(stored))
      return stored ?? null
    }
    let slots: readonly Slot[] = []
    for (let step = 0; step < 5000; step++) {
      // The records being flushed stay unchanged, regardless of later writes.
      if (frozen.size > 0)
        expect(
          new Map(slots.map((slot) => [slot.key, textOf(table.frozenRecord(slot))])),
          `step ${step}`,
        ).to.deep.equal(frozen)
      const key = `k${String(below(60)).padStart(2, '0')}`
      const choice = below(20)
      if (choice < 8) {
        const text = choice < 2 ? null : `${step}`.repeat(1 + below(10))
        table.set(key, text === null ? null : new TestRecord(text))
        active.set(key, text)
      } else if (choice < 17) {
        const expected = active.has(key)
          ? active.get(key)
          : frozen.has(key)
            ? frozen.get(key)
            : (database.get(key) ?? null)
        expect(look(key), `${key} at step ${step}`).to.equal(expected)
        const slot = table.find(key)
        expect(slot !== undefined && table.isMutable(slot)).to.equal(active.get(key) != null)
      } else if (choice === 17 && frozen.size === 0) {
        // The previous flush may have been empty.
        table.thaw()
        slots = table.freeze()
        frozen = active
        active = new Map()
      } else if (choice === 18) {
        for (const [name, text] of frozen) {
          if (text === null) database.delete(name)
          else database.set(name, text)
        }
        frozen = new Map()
        table.thaw()
        while (table.shrink());
      } else {
        const [gte, lt] = [`k${below(60)}`, `k${below(60)}`].sort() as [string, string]
        const expected = [...new Map([...frozen, ...active])]
          .filter(([name]) => name >= gte && name < lt)
          .sort(([a], [b]) => (a < b ? -1 : 1))
        expect(table.changesIn(gte, lt).map(([name, record]) => [name, textOf(record)])).to.deep.equal(expected)
      }
    }
  })

  it('keeps flushed records within its size limit, and retains frequently read ones', () => {
    const table = new RecordTable(() => 20_000)
    let missed = 0
    const look = (key: string) => {
      if (table.find(key) !== undefined) return
      missed++
      table.cache(key, new TestRecord('x'.repeat(60)))
    }
    look('hot')
    for (let at = 0; at < 10_000; at++) {
      look(`cold ${at}`)
      look('hot')
    }
    expect(missed).to.equal(10_001)
    let held = 0
    for (let at = 0; at < 10_000; at++) if (get(table, `cold ${at}`) !== undefined) held++
    expect(held).to.be.within(50, 100)
  })

  it('leaves the frozen records unchanged when a record is replaced', () => {
    const table = new RecordTable(() => 0)
    table.set('a', new TestRecord('1'))
    const [slot] = table.freeze()
    expect(table.isMutable(table.find('a')!)).to.equal(false)
    table.set('a', new TestRecord('2'))
    expect(textOf(table.frozenRecord(slot!))).to.equal('1')
    expect(table.changesIn('', 'z').map(([, record]) => textOf(record))).to.deep.equal(['2'])
    table.thaw()
    expect(textOf(get(table, 'a'))).to.equal('2')
  })

  it('evicts a rarely read record once it is flushed, but not a newer version of it', () => {
    const table = new RecordTable(() => 1_000_000)
    const rarelyRead = (text: string) => Object.assign(new TestRecord(text), { isRarelyRead: true })
    table.set('a', rarelyRead('old'))
    table.set('b', new TestRecord('kept'))
    table.set('c', rarelyRead('old'))
    table.freeze()
    table.set('c', rarelyRead('new'))
    expect(textOf(get(table, 'a'))).to.equal('old')
    table.thaw()
    expect([get(table, 'a'), textOf(get(table, 'b')), textOf(get(table, 'c'))]).to.deep.equal([
      undefined,
      'kept',
      'new',
    ])
  })
})
