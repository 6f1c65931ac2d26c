/** Tests the benchmark's report, and its load generator against operations with known latencies. */
import { expect } from 'chai'
import { formatComparison } from '../../bench/compare.js'
import { measure, measureCalls, measureFirst } from '../../bench/load.js'
import { parseOptions } from '../../bench/options.js'
import { formatTable, type Measurement, makeReport } from '../../bench/report.js'
import { lastRelease, releaseCommits } from '../support/released-build.js'

function cell(system: string, op: 'put' | 'get', callers: number, opsPerSecond: number): Measurement {
  return {
    system,
    op,
    callers,
    opsPerSecond,
    operations: opsPerSecond,
    p50Ms: 1,
    p99Ms: 2,
    maxMs: 3,
    longestStallMs: 4,
    logWrites: undefined,
  }
}

describe('the benchmark report', () => {
  const rounds = [
    ...[cell('quorate', 'put', 64, 10_000), cell('quorate-embedded', 'put', 64, 9000), cell('etcd', 'put', 64, 5000)],
    ...[cell('quorate', 'put', 64, 30_000), cell('quorate-embedded', 'put', 64, 1000), cell('etcd', 'put', 64, 4000)],
    ...[cell('quorate', 'put', 64, 12_000), cell('quorate-embedded', 'put', 64, 8000), cell('etcd', 'put', 64, 8000)],
  ]

  it('takes medians over the rounds and the ratio of the client process to etcd', () => {
    const { rows, ratios } = makeReport(rounds)
    expect(rows.map(({ system, opsPerSecond }) => [system, opsPerSecond])).to.deep.equal([
      ['quorate', 12_000],
      ['quorate-embedded', 8000],
      ['etcd', 5000],
    ])
    expect(ratios).to.deep.equal([{ peer: 'etcd', op: 'put', callers: 64, ratio: 2.4 }])
  })

  it('has no ratios without a peer', () => {
    expect(makeReport(rounds.filter(({ system }) => system !== 'etcd')).ratios).to.deep.equal([])
  })

  it('shows the spread in the table', () => {
    expect(formatTable(rounds, makeReport(rounds), 5)).to.match(
      /quorate\s+put\s+64\s+12000\s+\(10000 … 30000\)[\s\S]*put at 64 callers: 2\.4 times/,
    )
  })
})

describe('the benchmark options', () => {
  it('have the defaults that the help states', () => {
    expect(parseOptions([])).to.deep.include({
      seconds: 5,
      callers: [1, 16, 64, 256],
      operations: ['put', 'get'],
      rounds: 1,
      json: false,
    })
    expect(parseOptions(['--peer', 'etcd'])).to.deep.include({ rounds: 3, peers: ['etcd'] })
  })

  for (const wrong of [
    ['--seconds', 'x'],
    ['--callers', '1,0'],
    ['--callers', '1.5'],
    ['--ops', 'scan'],
    ['--peer', 'mysql'],
    ['--rounds', '0'],
    ['--waiters', '4', '--peer', 'etcd'],
    ['--bogus'],
  ]) {
    it(`refuse ${wrong.join(' ')}`, () => {
      expect(() => parseOptions(wrong)).to.throw(Error, wrong[0]!.slice(2))
    })
  }
})

describe('the closed loop of the benchmark', () => {
  it('counts the operations that complete in the measured period, at the requested concurrency', async () => {
    let clockMs = 0
    let inFlight = 0
    let maxInFlight = 0
    const put = async () => {
      maxInFlight = Math.max(maxInFlight, ++inFlight)
      await new Promise(setImmediate)
      inFlight -= 1
      clockMs += 1
    }
    const result = await measure(
      { put, get: async () => undefined },
      { operation: 'put', callers: 7, warmUpMs: 20, durationMs: 700 },
      () => clockMs,
    )
    expect(maxInFlight).to.equal(7)
    // On this clock one put completes every millisecond, from 20 to 720 inclusive, and each waits behind six others.
    expect(result).to.deep.include({ operations: 701, p50Ms: 7, longestStallMs: 1 })
    expect(result.opsPerSecond).to.be.closeTo(1001, 1)
    expect(result.maxMs).to.be.at.most(7)
  })

  it('also counts the calls outside the measured period, whose processor time was spent too', async () => {
    let clockMs = 0
    const result = await measureCalls(
      async () => (clockMs += 3),
      { callers: 1, warmUpMs: 10, durationMs: 10 },
      () => clockMs,
    )
    expect(result).to.include({ operations: 3, allCalls: 7 })
  })

  it('times 2,000 first puts, and first gets that find their values', async () => {
    const values = new Map<string, Uint8Array>()
    const store = {
      put: async (key: Uint8Array, value: Uint8Array) => values.set(`${key}`, value),
      get: async (key: Uint8Array) => values.get(`${key}`),
    }
    expect(await measureFirst(store, 'get').catch(String)).to.match(/resolved to no bytes/)
    for (const operation of ['put', 'get'] as const)
      expect((await measureFirst(store, operation)).operations).to.equal(2000)
    expect(values.size).to.equal(2000)
  })

  it('fails if an operation fails, or if a get finds nothing', async () => {
    const failing = { put: () => Promise.reject(new Error('refused')), get: async () => undefined }
    for (const operation of ['put', 'get'] as const) {
      let failure: unknown
      await measure(failing, { operation, callers: 2, warmUpMs: 0, durationMs: 50 }, () => 0).catch(
        (error: unknown) => {
          failure = error
        },
      )
      expect(String(failure)).to.match(operation === 'put' ? /refused/ : /resolved to no bytes/)
    }
  })
})

describe('the comparison with earlier commits', () => {
  it('takes commits as peers, and by default the last release', () => {
    expect(parseOptions(['--peer', 'etcd,abcdef0'])).to.deep.include({ peers: ['etcd'], commits: ['abcdef0'] })
    expect(parseOptions(['--compare']).commits).to.deep.equal([releaseCommits[lastRelease]])
    expect(() => parseOptions(['--compare', '--peer', 'etcd'])).to.throw('only commits')
    expect(() => parseOptions(['--ycsb', '--peer', 'abcdef0'])).to.throw('--compare')
  })

  it('fails a row that has clearly lost most rounds', () => {
    const own = { slower: [70, 84, 110], noisy: [30, 105, 110], close: [95, 95, 95] }
    const rows = Object.entries(own).map(([name, rates]) => ({ name, rates: [rates, [100, 100, 100]] }))
    expect(formatComparison({ commits: ['abcdef0'], rows })).to.match(
      /slower +SLOWER +88 +100 +0.88\n.*\n.*\n2 passed, 1 failed$/,
    )
  })
})
