/** Real nodes replace a dead leader without waiting for the election timeout, and keep one that only one of them cannot reach. */
import { expect } from 'chai'
import { Seams } from '../../../sim/nodes/seams.js'
import { Election } from '../../../src/raft/election.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'
import { tcp } from '../../../src/transport/tcp.js'
import type { PeerStateHandler, Transport } from '../../../src/transport/transport.js'
import { TestCluster } from '../../support/cluster.js'
import { until } from '../../support/conditions.js'

const tuning = { electionTimeoutMs: 4000, heartbeatIntervalMs: 50 }

describe('failover', () => {
  const seams = new Seams()
  let lastPromiseMs = 0
  let cluster: TestCluster
  const transports = new Map<string, Transport>()
  const handlers = new Map<string, PeerStateHandler>()

  /** Resolves when no follower is bound by a promise any more. A new cluster makes some until it has its version. */
  async function open(create: (address: string) => Transport) {
    seams.replace(
      Election,
      'leasePromised',
      (promise) =>
        function () {
          lastPromiseMs = performance.now()
          promise.call(this)
        },
    )
    const transport = (address: string) => {
      const own = create(address)
      const subscribe = own.onPeerState!.bind(own)
      own.onPeerState = (handler) => [handlers.set(address, handler), subscribe(handler)]
      return transports.set(address, own).get(address)!
    }
    // The replaced methods exist only in this thread.
    cluster = await TestCluster.open(3, { bootstrap: { groups: 1 }, node: { tuning, thread: false }, transport })
    await cluster.nodes.get('n1')!.kv.put('key', '')
    await until(() => performance.now() - lastPromiseMs > tuning.electionTimeoutMs, 'all promises have expired')
    const leader = await cluster.waitForLeader(1)
    // The write needed only one of the followers.
    const knownLeaders = () => [...cluster.nodes.values()].map((node) => node.status().groups[1]?.leader)
    await until(() => knownLeaders().every((known) => known === leader), knownLeaders)
    const own = cluster.members.find(({ id }) => id === leader)
    const others = cluster.members.filter((member) => member !== own)
    return {
      address: own!.address,
      followers: others.map(({ id, address }) => ({ address, node: cluster.nodes.get(id)! })),
    }
  }

  afterEach(async () => {
    seams.remove()
    await cluster.close()
  })

  it('takes less than the election timeout if the port of an idle leader closes', async () => {
    const { address, followers } = await open((listen) => tcp({ listen }))
    await transports.get(address)!.close()
    await followers[0]!.node.kv.put('key', 'after', { timeoutMs: tuning.electionTimeoutMs * 0.75 })
    expect(followers.map(({ node }) => node.status().groups[1]!.role)).to.include('leader')
  })

  it('does not happen while the link to one follower refuses connections', async () => {
    const network = new MemoryNetwork()
    const { address, followers } = await open((own) => network.transport(own))
    const [flapping, other] = followers
    const termOf = () => other!.node.status().groups[1]!.term
    const term = termOf()
    network.cut(address, flapping!.address)
    await until(() => {
      handlers.get(flapping!.address)!(address, 'lost', 'ECONNREFUSED', true)
      return flapping!.node.status().groups[1]!.role === 'pre-candidate'
    })
    await other!.node.kv.put('key', 'during')
    network.heal()
    await until(() => flapping!.node.status().groups[1]!.leader !== null)
    expect(termOf()).to.equal(term)
  })
})
