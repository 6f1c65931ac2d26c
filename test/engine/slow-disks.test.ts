/** Tests that a group keeps a leader although every write to every disk takes longer than an election timeout. */
import { expect } from 'chai'
import { LogStore } from '../../src/engine/storage/log/log-store.js'
import type { RaftLog } from '../../src/raft/log.js'
import { Persistence } from '../../src/raft/persistence.js'
import { healthScenario as scenario } from '../labs/support/health-lab.js'

describe('slow disks', () => {
  for (const writeMs of [1200, 3000])
    scenario(`keep a leader, and elect the next one, at ${writeMs} ms per write`, async (lab) => {
      const kv = await lab.createClient()
      lab.seams.replace(LogStore, 'write', (write) => {
        return async function (...parameters) {
          await lab.pauseCaller(writeMs)
          return write.apply(this, parameters)
        }
      })
      await kv.put('key', 'value', { timeoutMs: 30_000 })
      const { term } = lab.status(0).groups[1]!
      for (let count = 0; count < 20; count++) await kv.put('key', 'value')
      for (const server of [0, 1, 2])
        expect([lab.isReady(server), lab.status(server).groups[1]!.term]).to.deep.equal([true, term])
      lab.crash(await lab.leader())
      await kv.put('key', 'value', { timeoutMs: 10 * writeMs })
    })

  it('get an allowance only while one long write follows another, and only up to a limit', () => {
    const persistence = new Persistence(0, 1000)
    const emptyLog = { lastIndex: 0, entries: () => [] } as unknown as RaftLog
    let nowMs = 0
    const allowances = [60_000, 1, 900, 900, 2000, 600, 60_000, 1].map((durationMs) => {
      persistence.hardStateChanged()
      const { sequence } = persistence.take({ term: 1, vote: null }, emptyLog, nowMs)!
      nowMs += durationMs
      persistence.persisted(sequence, nowMs)
      return persistence.allowanceMs
    })
    expect(allowances).to.deep.equal([0, 0, 0, 0, 6000, 6000, 12_000, 0])
  })
})
