/** Tests the error of a call whose deadline passes while it waits for its cluster's protocol version. */
import { expect } from 'chai'
import { UnavailableError } from '../../../src/base/errors.js'
import { awaitCluster } from '../../../src/shard/client/protocol-gate.js'
import { SimulatedRuntime } from '../../../src/testing/simulated-runtime.js'

const nodes = [
  { id: 'a', maxProtocolVersion: 5 },
  { id: 'b', maxProtocolVersion: 4 },
]

/**
 * Waits for version 5. The cluster reaches `lastVersion` between the last poll and the deadline. Asking a threaded node
 * why it waits fetches the engine's map, which is at `engineVersion`.
 */
function timeOutAt(lastVersion: number, engineVersion = lastVersion): Promise<unknown> {
  const router = { protocolVersion: 4, map: { nodes } }
  const awaitWithin = async () => {
    router.protocolVersion = lastVersion
    throw new UnavailableError('The deadline passed', 'TIMEOUT')
  }
  const whyWaiting = () => {
    router.protocolVersion = engineVersion
  }
  const runtime = new SimulatedRuntime({ seed: 1 })
  const context = { runtime, router, sender: { isPaused: false }, awaitWithin, whyWaiting }
  return awaitCluster(context as never, {} as never, { version: 5, feature: 'Novelties' }).catch(
    (error: unknown) => error,
  )
}

describe('the wait for a protocol version', () => {
  it('is refused if the cluster is too old at the deadline', async () => {
    const error = await timeOutAt(4)
    expect(error).to.include({ code: 'WRONG_PROTOCOL', retryable: false })
    expect((error as Error).message).to.match(/^Novelties need protocol version 5.* remove them: b$/)
  })

  it('can be retried if the version has arrived just before the deadline', async () => {
    expect(await timeOutAt(5)).to.include({ code: 'TIMEOUT', retryable: true })
  })

  it("can be retried if only the engine's thread knew of the version at the deadline", async () => {
    expect(await timeOutAt(4, 5)).to.include({ code: 'TIMEOUT', retryable: true })
  })
})
