/** Tests how SpaceGate limits the bytes in flight. test/node/space covers its refusals. */
import { expect } from 'chai'
import type { ServedReplica } from '../../../src/engine/served-replica.js'
import { SpaceGate } from '../../../src/engine/space/space-gate.js'
import type { Ownership } from '../../../src/protocol/messages/ownership.js'
import { SimulatedRuntime } from '../../../src/testing/simulated-runtime.js'

describe('SpaceGate', () => {
  it('keeps an eighth of the headroom in flight, in order, and sends a larger batch alone', async () => {
    const runtime = new SimulatedRuntime({ seed: 1 })
    const space = { headroomOf: () => ({ bytes: 40e6, freeBytes: 60e6, isCritical: false }), explain: () => '' }
    const gate = new SpaceGate(runtime, {} as Ownership, space)
    const replica = { group: 1 } as ServedReplica
    const inFlight: { megabytes: number; end: () => void }[] = []
    for (const megabytes of [2, 3, 4, 9, 1, 1])
      gate.admit(replica, {
        commands: [],
        bytes: megabytes * 1e6,
        propose: (_, end) => inFlight.push({ megabytes, end }),
      })
    for (const expected of [[2, 3], [4], [9], [1, 1], []]) {
      expect(inFlight.map(({ megabytes }) => megabytes)).to.deep.equal(expected)
      for (const { end } of inFlight.splice(0)) end()
      await runtime.settle(runtime.sleep(1))
    }
  })
})
