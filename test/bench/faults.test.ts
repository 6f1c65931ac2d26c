/** Tests the figures and the options of the fault benchmark. */
import { expect } from 'chai'
import { drainMs, formatFaults, longestGapMs } from '../../bench/faults/report.js'
import { parseOptions } from '../../bench/options.js'

describe('the fault benchmark', () => {
  const calls = [
    { startMs: 0, endMs: 100, isOk: true },
    { startMs: 150, endMs: 1900, isOk: true },
    { startMs: 200, endMs: 700, isOk: false },
    { startMs: 1250, endMs: 1300, isOk: true },
  ]

  it('finds the longest time without a successful call, which may last until the end of the fault', () => {
    expect([2000, 1000, 5000].map((toMs) => longestGapMs(calls, 50, toMs))).to.deep.equal([1200, 900, 3100])
  })

  it('waits for the calls that began before the election, even if later ones overtake them', () => {
    expect([120, 1200].map((atMs) => drainMs(calls, atMs))).to.deep.equal([0, 700])
  })

  it('does not print the length of a fault as the time to recover from it', () => {
    const run = { fault: 'cut', isLong: false, durationMs: 4000, afterElectionMs: null, afterHealingMs: 50 }
    const outages = [
      { ...run, system: 'one', withoutCommitMs: 400 },
      { ...run, system: 'other', withoutCommitMs: 3990 },
    ]
    expect(formatFaults({ outages, slowRuns: [] })).to.include('| cut, short | 0.40 | the whole fault | no election |')
  })

  it('selects faults by name', () => {
    expect(parseOptions(['--faults', 'silent,loss', '--alone']).faults).to.deep.equal(['silent', 'loss'])
    expect(() => parseOptions(['--faults', 'quiet'])).to.throw(/--faults to be all, or some of silent,.*"quiet"/)
  })
})
