import { expect } from 'chai'
import { GroupRoute, type GroupRouteOptions } from '../../../src/shard/client/group-route.js'
import type { WriteOperation } from '../../../src/shard/client/operations.js'
import { SimulatedRuntime } from '../../../src/testing/simulated-runtime.js'

describe("the window for a group's writes", () => {
  const write = (id: number) => ({ id, kind: 'write', startedMs: 0, deadlineMs: 10_000 }) as WriteOperation
  const taken = () => route.take().writes.map(({ id }) => id)
  let runtime: SimulatedRuntime
  let route: GroupRoute
  beforeEach(() => {
    runtime = new SimulatedRuntime({ seed: 1 })
    route = new GroupRoute({ runtime, attemptTimeoutMs: 1000 } as unknown as GroupRouteOptions)
    route.bytesInFlight = 100
  })

  it('holds no more than the group serves before a request would be retried', () => {
    route.recordWrite(write(1), 2_000_000, 1999)
    expect(route.maxBytesInFlight).to.equal(500_000)
  })

  it('keeps held writes out of each flush until a request has ended, and then puts them first', () => {
    route.hold([write(1), write(2)])
    expect(taken()).to.deep.equal([])
    expect(route.hasQueued).to.equal(true)
    route.add(write(3))
    route.bytesInFlight--
    expect(taken()).to.deep.equal([1, 2, 3])
  })

  it('revisits held writes although no request ends', async () => {
    for (const id of [1, 2]) {
      route.hold([write(id)])
      await runtime.settle(runtime.sleep(150))
    }
    expect(taken()).to.deep.equal([1, 2])
  })
})
