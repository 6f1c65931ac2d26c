/** The serializability checker must name each known anomaly, and accept every history that has a serial order. */
import { expect } from 'chai'
import { checkSerializability, describeAnomaly } from '../../../sim/serializability/check.js'
import type { AnomalyKind, MicroOperation, TransactionRecord } from '../../../sim/serializability/history.js'
import { SeededRandom } from '../../../src/testing/seeded-random.js'
import { newSeed, seedRange } from '../../support/seed.js'

/** Parses operations such as `x+1 y=2,3 z=`. Transactions overlap unless `rest` gives other times. */
function tx(operations: string, rest: Partial<TransactionRecord> = {}): TransactionRecord {
  const parse = (text: string): MicroOperation => {
    const [key, numbers] = text.split(/[+=]/) as [string, string]
    if (text.includes('+')) return { kind: 'append', key, element: Number(numbers) }
    return { kind: 'read', key, list: numbers === '' ? [] : numbers.split(',').map(Number) }
  }
  return { process: 0, start: 0, end: 10, outcome: 'ok', operations: operations.split(' ').map(parse), ...rest }
}

const later = { start: 11, end: 20 }
const last = { start: 21, end: 30 }
const failed = { outcome: 'failed' } as const
const unknown = { outcome: 'unknown' } as const
const kindsOf = (history: TransactionRecord[]) => checkSerializability(history).map(({ kind }) => kind)

/** Executes random transactions one after another, and reports them in another order with overlapping times. */
function serialHistory(seed: number, count: number): TransactionRecord[] {
  const random = new SeededRandom(seed, 'serial history')
  const below = (limit: number) => Math.floor(random.next() * limit)
  const state = new Map<string, number[]>()
  const history: TransactionRecord[] = []
  let element = 0
  for (let time = 0; time < count; time++) {
    const written = new Map<string, number[]>()
    const operations = Array.from({ length: 1 + below(5) }, (): MicroOperation => {
      const key = `k${Math.floor(time / 50) + below(5)}`
      const list = written.get(key) ?? state.get(key) ?? []
      if (below(2) === 0) return { kind: 'read', key, list }
      written.set(key, [...list, ++element])
      return { kind: 'append', key, element }
    })
    const outcome = (['failed', 'unknown'] as const)[below(10)] ?? 'ok'
    if (outcome === 'ok' || (outcome === 'unknown' && below(2) === 0)) {
      for (const [key, list] of written) state.set(key, list)
    }
    const start = time - below(20)
    history.push({ process: time % 40, start, end: (outcome === 'ok' ? time : start) + below(20), outcome, operations })
  }
  return history.sort((a, b) => a.end - b.end)
}

describe('the serializability checker', () => {
  const bad: [string, AnomalyKind, TransactionRecord[]][] = [
    ['a dirty write (G0)', 'write-cycle', [tx('x+1 y+1'), tx('x+2 y+2'), tx('x=1,2 y=2,1')]],
    ['a dirty write that is read only in part', 'write-cycle', [tx('x+1 y+1'), tx('x+2 y+2'), tx('x=1'), tx('y=2')]],
    ['interleaved appends', 'write-cycle', [tx('x+1 x+3'), tx('x+2'), tx('x=1,2,3')]],
    ['an aborted read (G1a)', 'aborted-read', [tx('x+1', failed), tx('x+2'), tx('x=1,2')]],
    ['an intermediate read (G1b)', 'intermediate-read', [tx('x+1 x+2'), tx('x=1')]],
    ['circular information flow (G1c)', 'circular-information-flow', [tx('x+1 y=1'), tx('y+1 x=1')]],
    ['a lost update that nobody reads', 'anti-dependency-cycle', [tx('x= x+1'), tx('x= x+2')]],
    ['a lost update whose elements both stay', 'anti-dependency-cycle', [tx('x= x+1'), tx('x= x+2'), tx('x=1,2')]],
    ['a lost update that overwrites', 'lost-element', [tx('x= x+1'), tx('x= x+2'), tx('x=2', later)]],
    ['read skew', 'anti-dependency-cycle', [tx('x+1 y+1'), tx('x= y=1'), tx('x=1')]],
    ['write skew', 'anti-dependency-cycle', [tx('x= y+1'), tx('y= x+1'), tx('x=1 y=1')]],
    ['a phantom in each of two scans', 'anti-dependency-cycle', [tx('a= b= c= a+1'), tx('a= b= c= c+1')]],
    ['a long fork', 'anti-dependency-cycle', [tx('x+1'), tx('y+1'), tx('x=1 y='), tx('x= y=1')]],
    ['half of an unknown transaction', 'anti-dependency-cycle', [tx('x+1 y+1', unknown), tx('x=1 y=')]],
    ['a stale read', 'real-time-cycle', [tx('x+1'), tx('y=', later), tx('x=', last), tx('x=1', last)]],
    ['a read from the future', 'real-time-cycle', [tx('x=1'), tx('x+1', later)]],
    ['an unknown append that vanishes', 'real-time-cycle', [tx('x+1', unknown), tx('x=1'), tx('x=', later)]],
    [
      'a bad read by an unknown transaction whose append was observed',
      'aborted-read',
      [tx('y+1', failed), tx('y=1 x+1', unknown), tx('x=1')],
    ],
    ['incompatible orders', 'incompatible-orders', [tx('x+1'), tx('x+2'), tx('x=1,2'), tx('x=2,1')]],
    ['a lost first append', 'lost-element', [tx('x+1 x+2'), tx('x=2')]],
    ['a doubled element', 'doubled-element', [tx('x+1'), tx('x=1,1')]],
    ['an element that nobody wrote', 'unwritten-element', [tx('x=7')]],
    ['a read that misses its own append', 'internal-inconsistency', [tx('x+1 x=')]],
    ['a read of its own later append', 'internal-inconsistency', [tx('x=1 x+1')]],
    ['a read that does not repeat', 'internal-inconsistency', [tx('x+1'), tx('x= x=1')]],
  ]
  for (const [name, kind, history] of bad) {
    it(`reports ${name}`, () => expect(kindsOf(history)).to.deep.equal([kind]))
  }

  const good: [string, TransactionRecord[]][] = [
    ['an empty history', []],
    ['an unknown append that nobody sees', [tx('x+1', unknown), tx('x=', later)]],
    ['an unknown append that lands late', [tx('x+1', unknown), tx('x=', later), tx('x=1', last)]],
    ['any read of a transaction that did not commit', [tx('x=9', failed), tx('x=8 y+1', unknown)]],
    ['an old read that starts at the time of the acknowledgement', [tx('x+1'), tx('x=', { start: 10 })]],
    ['unseen appends after a read by one of their writers', [tx('x= x+1'), tx('x+2'), tx('x=')]],
  ]
  for (const [name, history] of good) {
    it(`accepts ${name}`, () => expect(kindsOf(history)).to.deep.equal([]))
  }

  it('refuses a history whose elements are not unique', () => {
    expect(() => checkSerializability([tx('x+1'), tx('x+1')])).to.throw(RangeError, 'appends 1 to x twice')
  })

  it('explains each edge and each transaction of a cycle', () => {
    const history = [tx('x+1'), tx('y=', later), tx('x=', last), tx('x=1', last)]
    expect(describeAnomaly(history, checkSerializability(history)[0]!).split('\n')).to.deep.equal([
      'real-time-cycle: T0 ended before T2 started; T2 read x without the append of T0',
      '  T0 (process 0, 0 to 10, ok): append x 1',
      '  T2 (process 0, 21 to 30, ok): read x []',
    ])
  })

  it('accepts generated histories that have a serial order', () => {
    for (const seed of seedRange(200)) expect(kindsOf(serialHistory(seed, 100)), `seed ${seed}`).to.deep.equal([])
  })

  it('accepts 50,000 transactions, and finds one stale read among them', () => {
    const history = serialHistory(newSeed(), 50_000)
    expect(kindsOf(history)).to.deep.equal([])
    history.push(tx('k500=', { start: 49_000, end: 49_001 }), tx('k900=', { start: 60_000, end: 60_001 }))
    expect(kindsOf(history)).to.include.oneOf(['real-time-cycle', 'lost-element'])
  })
})
