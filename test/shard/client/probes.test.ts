/** Links and LeaderSearch with scripted answers, for orders of events that a network rarely produces. */
import { expect } from 'chai'
import { defaultLimits } from '../../../src/protocol/limits.js'
import { ReplyStatus } from '../../../src/protocol/messages/kv-protocol.js'
import { LeaderSearch } from '../../../src/shard/client/leader-search.js'
import { Links } from '../../../src/shard/client/links.js'
import { SimulatedRuntime } from '../../../src/testing/simulated-runtime.js'
import { ClientFixture, router } from '../support/client-fixture.js'

describe('a silent link that answers again', () => {
  async function eventsAfter(answeredRounds: number[]) {
    const runtime = new SimulatedRuntime({ seed: 1 })
    const probes: number[] = []
    const links = new Links({
      runtime,
      router,
      localNode: undefined,
      sendProbe: (_node, relay, requestId) => relay === null && probes.push(requestId),
    })
    links.check('a', true)
    await runtime.advance(450)
    const events: string[] = []
    links.onEvent((_node, event) => events.push(event))
    for (const round of answeredRounds) links.onReply('a', probes[round]!)
    await runtime.advance(1000)
    return events
  }

  it('has lost messages if the first probes stay unanswered', async () => {
    expect(await eventsAfter([3, 4])).to.deep.equal(['alive', 'restored'])
  })

  it('was only slow if all probes are answered, in any order', async () => {
    expect(await eventsAfter([0, 1, 2, 3, 4])).to.deep.equal(['alive'])
    expect(await eventsAfter([4, 3, 2, 1, 0])).to.deep.equal(['alive'])
  })
})

describe('a relay for a silent link', () => {
  /** Lets node a fall silent. `answer` answers the latest probe through node b. */
  async function silentLink() {
    const runtime = new SimulatedRuntime({ seed: 1 })
    const probes: number[] = []
    const links = new Links({
      runtime,
      router,
      localNode: undefined,
      sendProbe: (_node, relay, requestId) => relay === 'b' && probes.push(requestId),
    })
    links.check('a', true)
    await runtime.advance(210)
    return { runtime, links, answer: () => links.onReply('b', probes.at(-1)!) }
  }

  it('is used only after two round trips', async () => {
    const { links, answer } = await silentLink()
    answer()
    expect(links.relayFor('a', true)).to.equal(null)
    answer()
    expect(links.relayFor('a', true)).to.equal('b')
  })

  it('has lost messages if it skips probes', async () => {
    const { runtime, links, answer } = await silentLink()
    answer()
    answer()
    await runtime.advance(400)
    const events: string[] = []
    links.onEvent((_node, event) => events.push(event))
    answer()
    await runtime.advance(50)
    expect(events).to.deep.equal(['alive', 'restored'])
  })
})

describe('the search for a leader', () => {
  it('has the link to a member checked if that member does not answer while a caller waits', () => {
    const { runtime, channel } = new ClientFixture()
    const checked: string[] = []
    channel.checkLink = (node) => void checked.push(node)
    let lastId = 0
    const context = { runtime, router, channel, limits: defaultLimits }
    const search = new LeaderSearch({ ...context, newRequestId: () => ++lastId, onLeader: () => {} })
    search.ask(1, ['b', 'c'], true)
    search.ask(1, ['b', 'c'], false)
    search.receive(1, ReplyStatus.notLeader, new Uint8Array(0))
    search.ask(1, ['b', 'c'], true)
    expect(checked).to.deep.equal(['c'])
  })
})
