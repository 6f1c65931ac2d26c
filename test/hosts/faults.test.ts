/**
 * Drops and delays the packets of a cluster on separate hosts, while all of its processes generate a checked load. The
 * tests wait for conditions; `npm run bench -- --faults all` measures the times.
 */
import { expect } from 'chai'
import { until } from '../support/conditions.js'
import { anyHost, Network } from '../support/network/network.js'
import { notRun } from '../support/not-run.js'
import { sized, thorough, thoroughIt } from '../support/thorough.js'
import { client, HostCluster, hosts, members, patientClient } from './support/host-cluster.js'
import { uncontended } from './support/host-load.js'

describe('a cluster on separate hosts', () => {
  let network: Network
  let cluster: HostCluster

  before(async function () {
    const missing = await Network.missingRequirement()
    if (missing !== null) notRun(this, `needs ${missing}`)
    network = await Network.create(hosts)
    cluster = new HostCluster(network)
    await cluster.start()
  })
  afterEach(() => network.heal())
  after(async () => {
    await cluster?.close()
    await network?.close()
  })

  const allExcept = (excluded: string) => hosts.filter((host) => host !== excluded)
  const hasTimedOut = (host: string, peer: string) =>
    cluster.log.some((line) => new RegExp(`^${host}: lost the connection to ${peer} .* not sent any data`).test(line))
  const untilRelayed = (host: string, target: string) =>
    cluster.untilStatus(host, ({ brokenLinks }) => brokenLinks!.some(({ node, relay }) => node === target && relay))

  async function keepServing(names = hosts): Promise<void> {
    for (let round = 0; round < sized(1, 5); round++) await cluster.progress(names)
  }

  async function forwardedRequests(): Promise<number> {
    const statuses = await Promise.all(members.map((member) => cluster.status(member)))
    return statuses.reduce((sum, { relayRequests }) => sum + relayRequests!.forwarded, 0)
  }

  const leaderFaults = {
    'is silent': (leader: string) => network.cut(leader),
    'receives nothing': (leader: string) => network.drop(anyHost, leader),
    'sends nothing': (leader: string) => network.drop(leader, anyHost),
  }
  for (const [fault, inject] of Object.entries(leaderFaults)) {
    it(`moves waiting calls and watches away from a leader that ${fault}, without a timeout`, () =>
      cluster.underLoad(async ({ leader, group }) => {
        await inject(leader)
        await cluster.progress([patientClient], uncontended)
        expect(hasTimedOut(patientClient, leader), 'the silence timeout').to.equal(false)
        await keepServing(allExcept(leader))
        expect((await cluster.leaderOf(group)).leader).to.not.equal(leader)
      }))

    thoroughIt(`recovers from a leader that ${fault} for longer than the silence timeout`, () =>
      cluster.underLoad(async ({ leader }) => {
        await inject(leader)
        await until(() => hasTimedOut(client, leader), 'the silence timeout')
        await keepServing(allExcept(leader))
      }),
    )
  }

  it('relays the requests of clients that cannot reach the leader, until their links work', () =>
    cluster.underLoad(async ({ leader }) => {
      const before = await forwardedRequests()
      // The requests of the first client arrive, so the copies that it sends through the relay are duplicates.
      await network.drop(leader, client)
      await network.cut(leader, patientClient)
      await Promise.all([untilRelayed(client, leader), untilRelayed(patientClient, leader)])
      await keepServing()
      expect(await forwardedRequests()).to.be.greaterThan(before)
    }))

  thoroughIt('serves a client that reaches only one member, whichever that is', () =>
    cluster.underLoad(async () => {
      for (const reachable of members) {
        await network.heal()
        for (const member of members) if (member !== reachable) await network.cut(client, member)
        await keepServing()
      }
    }),
  )

  it('serves on a leader and a follower that cannot see each other, without an election', () =>
    cluster.underLoad(async ({ leader, voters, group, term }) => {
      const follower = voters.find((voter) => voter !== leader)!
      await network.cut(leader, follower)
      await untilRelayed(follower, leader)
      await cluster.untilStatus(leader, ({ groups }) => groups.some(({ silent }) => silent.includes(follower)))
      await keepServing()
      expect(await cluster.leaderOf(group)).to.include({ leader, term })
    }))

  it('replaces a connection that stays stalled after an outage, without the silence timeout', () =>
    cluster.underLoad(async ({ leader }) => {
      await network.cut(client, leader)
      const stalled = await network.ports(client, leader, 'established')
      await untilRelayed(client, leader)
      // A link that was recently slow must lose four probes to count as an outage, and a busy machine slows any link.
      const probes = new Set<number>()
      const hasLostFour = async () => {
        for (const port of await network.ports(client, leader, 'syn-sent')) probes.add(port)
        return probes.size >= 4
      }
      await until(hasLostFour, 'four lost probes', undefined, 100)
      await network.dropOnlyPorts(stalled)
      await cluster.untilStatus(client, ({ brokenLinks }) => brokenLinks?.length === 0)
      expect(hasTimedOut(client, leader), 'the silence timeout').to.equal(false)
    }, uncontended))

  it('holds no election with a round trip of 200 ms', () =>
    cluster.underLoad(async ({ leader, group, term }) => {
      await network.delay(200)
      for (let round = 0; round < 2; round++) await keepServing()
      expect(await cluster.leaderOf(group)).to.include({ leader, term })
    }, uncontended))

  // Random losses in a row can silence a connection for an election timeout, so only the benchmark counts elections.
  for (const roundTripMs of [0, 200])
    it(thorough(`keeps serving with 5 % loss and a round trip of ${roundTripMs} ms`, roundTripMs > 0), () =>
      cluster.underLoad(async () => {
        await Promise.all([network.lose(5), network.delay(roundTripMs)])
        for (let round = 0; round < sized(2, 8); round++) await cluster.progress(hosts, uncontended)
      }),
    )

  it('does not flood a thin link with copies of large writes', async () => {
    const bytes = 100_000
    const keys = Array.from({ length: sized(6, 20) }, (_, at) => `large/${at}`)
    await network.throttle(client, 2)
    const before = await network.sentBytes([client])
    expect(await cluster.call(client, 'putAll', { keys, bytes })).to.deep.equal(keys.map(() => 1))
    // These writes wait behind any copies that the connections still hold.
    expect(await cluster.call(client, 'putAll', { keys, bytes: 1 })).to.deep.equal(keys.map(() => 2))
    // Until its first reply, the link looks broken, so each write may also be sent through a relay.
    expect(((await network.sentBytes([client])) - before) / (keys.length * bytes)).to.be.within(1, 3)
  })

  it('keeps a leader whose thin link needs several election timeouts for a burst of writes', async () => {
    const keys = Array.from({ length: 10 }, (_, at) => `{burst}/${at}`)
    const { leader, group, term } = await cluster.leaderOf(await cluster.call(client, 'groupOf', keys[0]))
    await network.throttle(leader, 5)
    expect(await cluster.call(leader, 'putAll', { keys, bytes: 70_000 })).to.deep.equal(keys.map(() => 1))
    expect(await cluster.leaderOf(group)).to.include({ leader, term })
  })
})
