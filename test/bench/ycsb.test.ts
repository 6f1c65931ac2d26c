/** Tests YCSB's generators against their definitions, and the client against a store in memory. */
import { expect } from 'chai'
import { type Entry, type WorkloadName, YcsbClient, type YcsbStore } from '../../bench/ycsb/client.js'
import { hashOf, keyOf, latest, scrambledZipfian, theta, zeta, zipfian } from '../../bench/ycsb/generators.js'
import { headlineFiles } from '../../bench/ycsb/headline.js'
import { SeededRandom } from '../../src/testing/seeded-random.js'
import { newSeed } from '../support/seed.js'

const random = () => new SeededRandom(newSeed()).next

/** Returns a function that gives the share of 50,000 generated numbers that satisfy a condition. */
function sample(next: () => number) {
  const numbers = Array.from({ length: 50_000 }, next)
  return (matches: (number: number) => boolean) => numbers.filter(matches).length / numbers.length
}

describe("YCSB's generators", () => {
  it("produce YCSB's keys and its constant for ten billion items", () => {
    expect([0, 1].map(keyOf)).to.deep.equal(['user6284781860667377211', 'user8517097267634966620'])
    expect(zeta(1e10)).to.be.closeTo(26.469028, 1e-5)
  })

  it("choose ranks by Zipf's law", () => {
    const shareOf = sample(zipfian(10_000, random()))
    expect(shareOf((rank) => rank === 0)).to.be.closeTo(1 / zeta(10_000), 0.008)
    expect(shareOf((rank) => rank === 1)).to.be.closeTo(2 ** -theta / zeta(10_000), 0.006)
    for (const ranks of [10, 100, 1000])
      expect(shareOf((rank) => rank < ranks)).to.be.closeTo(zeta(ranks) / zeta(10_000), 0.03)
    expect(shareOf((rank) => rank >= 0 && rank < 10_000)).to.equal(1)
  })

  it('scatter the popular records', () => {
    const shareOf = sample(scrambledZipfian(10_000, random()))
    expect(shareOf((record) => record === Number(hashOf(0) % 10_000n))).to.be.closeTo(1 / zeta(1e10), 0.005)
    expect(shareOf((record) => record < 5000)).to.be.closeTo(0.5, 0.1)
    expect(shareOf((record) => record >= 0 && record < 10_000)).to.equal(1)
  })

  it('follow the newest record', () => {
    let records = 0
    const next = latest(() => records, random())
    for (records of [2000, 3000]) {
      const shareOf = sample(next)
      expect(shareOf((record) => record === records - 1)).to.be.closeTo(1 / zeta(records), 0.008)
      expect(shareOf((record) => record >= 0 && record < records)).to.equal(1)
    }
  })
})

describe('the pages that show the saved results', () => {
  const figures = { opsPerSecond: 9, minOpsPerSecond: 9, maxOpsPerSecond: 9, p50Ms: 1, p99Ms: 2, cpuMicroseconds: 3 }
  const rows = (['load', 'A', 'ten'] as const).map((workload, at) => ({
    workload,
    callers: 64,
    quorate: figures,
    etcd: figures,
    ratio: 2 + at,
  }))
  const pages = () =>
    headlineFiles(
      { versions: { 'Node.js': '31.2.1', etcd: '4.10.6' }, rows },
      { versions: { 'Node.js': '30.0.0' }, rows },
    )

  it('name the versions that were measured', () => {
    const files = pages()
    expect(files['README.md']).to.match(/\setcd\s4\.10\b.*\sNode\.js\s31\s/s)
    expect(files['bench/README.md']).to.match(/with Node.js 31.2.1 and etcd 4.10.6\.\n.*with Node.js 30.0.0\.\n/s)
    expect(files['bench/ycsb.svg']).to.include('Node.js 31.2.1 and etcd 4.10.6; ten times the data with Node.js 30.0.0')
  })

  it("keep a workload that is not YCSB's out of the headline", () => {
    const files = pages()
    expect(files['README.md']).to.include('2.0 to 3.0 times')
    expect(files['bench/README.md']).to.include('| ten | 9 | 2 | 3 | 9 | 2 | 3 | 4.0 |')
  })
})

describe('the YCSB client', () => {
  /** Loads 200 records, and returns the number of calls of each kind that 1,000 operations of a workload make. */
  async function run(workload: WorkloadName, alter: (store: YcsbStore) => Partial<YcsbStore> = () => ({})) {
    const entries = new Map<string, Entry>()
    let calls = { inserts: 0, updates: 0, reads: 0, scans: 0 }
    const store: YcsbStore = {
      async put(key, value) {
        calls[entries.has(`${key}`) ? 'updates' : 'inserts']++
        entries.set(`${key}`, { key, value })
      },
      async get(key) {
        calls.reads++
        return entries.get(`${key}`)?.value
      },
      async range(gte, lt, limit) {
        calls.scans++
        const keys = [...entries.keys()].sort()
        const [first, end] = [`${gte}`, `${lt}`]
        return keys.flatMap((key) => (key >= first && key < end ? [entries.get(key)!] : [])).slice(0, limit)
      },
    }
    const client = new YcsbClient({ ...store, ...alter(store) }, 200, random())
    expect((await client.load(8)).operations).to.equal(200)
    calls = { inserts: 0, updates: 0, reads: 0, scans: 0 }
    for (let count = 0; count < 1000; count++) await client.runOnce(workload)
    return calls
  }

  const mixes = {
    A: { reads: 500, updates: 500 },
    B: { reads: 950, updates: 50 },
    C: { reads: 1000 },
    D: { reads: 950, inserts: 50 },
    E: { scans: 950, inserts: 50 },
    F: { reads: 1000, updates: 500 },
    ten: { scans: 1000 },
  }
  for (const [workload, mix] of Object.entries<Record<string, number>>(mixes))
    it(`runs the mix of workload ${workload}`, async () => {
      for (const [kind, count] of Object.entries(await run(workload as WorkloadName))) {
        const expected = mix[kind] ?? 0
        // Five standard deviations of the binomial distribution.
        expect(count, kind).to.be.closeTo(expected, 5 * Math.sqrt(expected * (1 - expected / 1000)))
      }
    })

  it('scans each of the runs of ten records, and no other range', async () => {
    const scans = new Set<string>()
    await run('ten', (store) => ({
      range: (gte, lt, limit) => {
        scans.add(`${gte} ${limit}`)
        return store.range(gte, lt, limit)
      },
    }))
    const keys = Array.from({ length: 200 }, (_, record) => keyOf(record)).sort()
    expect([...scans]).to.have.members(keys.filter((_, at) => at % 10 === 0).map((key) => `${key} 10`))
  })

  const faults: Record<string, [WorkloadName, (store: YcsbStore) => Partial<YcsbStore>, RegExp]> = {
    'a missing value': ['C', () => ({ get: async () => undefined }), /is missing/],
    "another key's value": ['C', ({ get }) => ({ get: () => get(Buffer.from(keyOf(0))) }), /never written/],
    'a changed value': ['C', ({ get }) => ({ get: async (key) => (await get(key))!.fill(0, 990) }), /never written/],
    'a short scan': ['E', ({ range }) => ({ range: async (...all) => (await range(...all)).slice(1) }), /expected/],
    'a reversed scan': [
      'E',
      ({ range }) => ({ range: async (...all) => [...(await range(...all))].reverse() }),
      /order/,
    ],
  }
  for (const [name, [workload, alter, message]] of Object.entries(faults))
    it(`rejects ${name}`, async () => {
      expect(await run(workload, alter).catch(String)).to.match(message)
    })
})
