/**
 * A seeded stress test of the Messenger. Nodes exchange small and large requests and messages, while the network drops,
 * duplicates and reorders frames and cuts links, and nodes crash and restart. Each request must settle once, with its
 * own reply or an error. Delivered messages must be intact, and no state may be left when the faults have stopped.
 */

import { createHash } from 'node:crypto'
import { expect } from 'chai'
import { QuorateError } from '../../../src/base/errors.js'
import type { SeededRandom } from '../../../src/testing/seeded-random.js'
import { networkPresets } from '../../../src/transport/memory.js'
import { Channel, type Messenger } from '../../../src/transport/rpc/messenger.js'
import { seedRange } from '../../support/seed.js'
import { sized } from '../../support/thorough.js'
import { pattern, World } from '../support/simulated-nodes.js'

const addresses = ['a', 'b', 'c', 'd']

/** A payload that carries its own digest. */
function sealed(random: SeededRandom): Buffer {
  const sizes = [0, 10, 100, 1000, 30_000, 200_000]
  const body = pattern(sizes[Math.floor(random.next() * sizes.length)] as number, random.uint32())
  return Buffer.concat([createHash('sha1').update(body).digest(), body])
}

function isIntact(bytes: Uint8Array): boolean {
  return createHash('sha1').update(bytes.subarray(20)).digest().equals(bytes.subarray(0, 20))
}

interface Outcome {
  readonly trace: number
  readonly replied: number
  readonly failed: number
  readonly delivered: number
}

async function storm(seed: number): Promise<Outcome> {
  const world = new World(seed, {
    maxFrameBytes: 16_384,
    faults: { ...networkPresets.unreliable, repeatProbability: 0.05 },
  })
  const { runtime, network } = world
  const random = runtime.stream('storm')
  const happens = (probability: number): boolean => random.next() < probability
  const anyone = (): string => addresses[Math.floor(random.next() * addresses.length)] as string
  const alive = new Map<string, Messenger>()
  let delivered = 0

  const start = async (address: string): Promise<void> => {
    const { messenger } = await world.node(address, { reassemblyTimeoutMs: 3000, nodeId: `node-${address}` })
    messenger.onMessage(Channel.raft, (_, body) => {
      expect(isIntact(body), `seed ${seed}: a message arrived damaged`).to.equal(true)
      delivered++
    })
    messenger.handle('echo', (_, payload) => payload)
    messenger.handle('later', async (_from, payload, signal) => {
      await runtime.sleep(payload.length % 97)
      if (signal.aborted) throw signal.reason
      return payload
    })
    alive.set(address, messenger)
  }
  for (const address of addresses) await start(address)

  let asked = 0
  let replied = 0
  let failed = 0
  const ask = (from: Messenger): void => {
    asked++
    const payload = sealed(random)
    const controller = happens(0.1) ? new AbortController() : null
    if (controller !== null)
      runtime.schedule(random.next() * 100, () =>
        controller.abort(new QuorateError('GAVE_UP', 'the caller gave up', false)),
      )
    const options = {
      timeoutMs: 200 + random.next() * 2000,
      lane: happens(0.2) ? 'bulk' : 'control',
      signal: controller?.signal,
    } as const
    from.request(anyone(), happens(0.5) ? 'echo' : 'later', payload, options).then(
      (reply) => {
        replied++
        expect(payload.equals(reply), `seed ${seed}: the reply to another question`).to.equal(true)
      },
      (error: unknown) => {
        failed++
        expect(error, `seed ${seed}`).to.be.instanceOf(QuorateError)
      },
    )
  }

  for (let step = 0; step < 250; step++) {
    for (const messenger of alive.values()) {
      if (happens(0.5)) ask(messenger)
      if (happens(0.3)) messenger.send(anyone(), Channel.raft, sealed(random))
      if (happens(0.1)) messenger.flush()
    }
    if (happens(0.03)) network.cut(anyone(), anyone(), { oneWay: happens(0.5) })
    if (happens(0.05)) network.heal()
    if (happens(0.02)) network.setFaults(happens(0.5) ? networkPresets.longReordering : networkPresets.unreliable)
    if (happens(0.03)) {
      const address = anyone()
      const messenger = alive.get(address)
      alive.delete(address)
      // The node crashes or closes cleanly, and then restarts.
      if (happens(0.5)) network.crash(address, { silent: happens(0.5) })
      await messenger?.close()
      if (happens(0.5)) await runtime.advance(random.next() * 200)
      await start(address)
    }
    await runtime.advance(random.next() * 20)
  }

  // The faults stop. Every request must settle and leave no state behind.
  network.heal()
  network.setFaults({})
  await runtime.advance(60_000)
  expect(replied + failed, `seed ${seed}: requests settled`).to.equal(asked)
  for (const [address, messenger] of alive) {
    const { peers, ...rest } = messenger.status()
    expect(peers).to.be.at.most(addresses.length)
    expect(rest, `seed ${seed}: left at ${address}`).to.deep.equal({
      pendingRequests: 0,
      runningRequests: 0,
      bulkBytes: 0,
      reassemblyBytes: 0,
    })
  }
  for (const { handlerErrors, refusals } of world.nodes) {
    expect(handlerErrors, `seed ${seed}`).to.deep.equal([])
    expect(refusals, `seed ${seed}`).to.deep.equal([])
  }
  // Every node can reach every other node.
  for (const messenger of alive.values())
    for (const to of addresses) {
      const payload = sealed(random)
      expect(payload.equals(await runtime.settle(messenger.request(to, 'later', payload))), `seed ${seed}`).to.equal(
        true,
      )
    }
  await world.close()
  return { trace: runtime.trace, replied, failed, delivered }
}

describe('Messenger under random faults', () => {
  it('settles each request once, delivers messages intact and leaks no state', async () => {
    for (const seed of seedRange(sized(1, 6))) {
      const { replied, failed, delivered } = await storm(seed)
      // The run must have had both failures and successes to be meaningful.
      expect(Math.min(replied, failed, delivered), `seed ${seed}`).to.be.above(50)
    }
  })

  it('is deterministic for a given seed', async () => {
    expect(await storm(99)).to.deep.equal(await storm(99))
  })
})
