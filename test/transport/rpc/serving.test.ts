/** Tests the responses of a messenger whose node is starting or closing, on a simulated clock and network. */
import { expect } from 'chai'
import { UnavailableError } from '../../../src/base/errors.js'
import { Channel } from '../../../src/transport/rpc/messenger.js'
import { pattern, World } from '../support/simulated-nodes.js'

const nothing = new Uint8Array(0)

describe('Messenger: a node that is not serving', () => {
  it('responds with a transient error until it has started, except for open methods that have a handler', async () => {
    const world = new World()
    const a = await world.node('a')
    const b = await world.node('b', { isStarting: true, openMethods: ['open', 'later'] })
    for (const method of ['open', 'echo']) b.messenger.handle(method, () => nothing)
    await world.runtime.settle(a.messenger.request('b', 'open', nothing))
    for (const method of ['echo', 'later', 'missing'])
      for (const payload of [nothing, pattern(300_000)]) {
        const error = await world.failure(a.messenger.request('b', method, payload))
        expect(error).to.be.instanceOf(UnavailableError).and.include({ message: 'The node is still starting (b)' })
      }
    a.messenger.send('b', Channel.kvRequest, nothing)
    await world.runtime.advance(100)
    expect(b.refusals).to.deep.equal([])
    b.messenger.startServing()
    await world.runtime.settle(a.messenger.request('b', 'echo', nothing))
    expect(await world.failure(a.messenger.request('b', 'missing', nothing))).to.include({ code: 'UNKNOWN_METHOD' })
  })

  it('responds with a transient error while it closes, even if a handler fails, and can still send requests', async () => {
    const world = new World()
    const [a, b] = [await world.node('a'), await world.node('b')]
    a.messenger.handle('echo', () => nothing)
    b.messenger.handle('read', async () => {
      b.messenger.stopServing()
      throw new Error('Database is not open')
    })
    b.messenger.handle('echo', () => nothing)
    for (const method of ['read', 'echo']) {
      const error = await world.failure(a.messenger.request('b', method, nothing))
      expect(error).to.be.instanceOf(UnavailableError).and.include({ message: 'The node is closing (b)' })
    }
    expect(b.handlerErrors).to.deep.equal([])
    await world.runtime.settle(b.messenger.request('a', 'echo', nothing))
  })
})
