/** Tests when a leader hands an overdue transaction to the recovery. */
import { expect } from 'chai'
import { Contention } from '../../../src/engine/service/contention.js'
import { ExpiryService } from '../../../src/engine/service/expiry.js'
import { BarrierAction, barrierIdBytes, encodeBarrierEntry } from '../../../src/protocol/entries/barrier-entry.js'
import { recoveryDelayMs, StepAction, transactionIdBytes } from '../../../src/protocol/entries/commit-step.js'
import { withTime } from '../support/time-fixture.js'

describe('the recovery of transactions', () => {
  it('does not reveal a commit to other groups while a backup barrier is open', () =>
    withTime(async (fixture) => {
      const { clock, machine, replica } = fixture
      const recovered: string[] = []
      const recovery = {
        recoverPart: () => {},
        recoverCommit: (_: number, { id }: { id: string }) => recovered.push(id),
      }
      const service = new ExpiryService({
        runtime: clock,
        source: { replicas: [replica] },
        ownership: { shardsOf: () => [0] },
        sessionTtlMs: 60_000,
        transactions: { contention: new Contention(clock), recovery },
      })
      const barrier = (action: BarrierAction) => encodeBarrierEntry(action, new Uint8Array(barrierIdBytes))
      const prepared = { id: 'x'.repeat(transactionIdBytes), generation: 0, shards: [1] }
      fixture.applyEntry(barrier(BarrierAction.begin))
      machine.transactions.commit(0, { action: StepAction.commit, ticket: null, prepared, parts: [] })
      // The leader's proposal to abandon the barrier does not commit, so the backup can still succeed.
      fixture.held = []
      clock.advance(3 * recoveryDelayMs)
      expect(recovered).to.deep.equal([])
      fixture.applyEntry(barrier(BarrierAction.end))
      clock.advance(recoveryDelayMs)
      expect(recovered).to.include(prepared.id)
      service.close()
    }))
})
