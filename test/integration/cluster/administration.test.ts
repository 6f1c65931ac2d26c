/** Tests the operator's calls on `node.cluster`, with real LevelDB directories and real sockets. */
import { join } from 'node:path'
import { expect } from 'chai'
import { InvalidArgumentError, type MemberOptions, type Node, openNode } from '../../../src/index.js'
import { tcp } from '../../../src/transport/tcp.js'
import { until } from '../../support/conditions.js'
import { freePorts, withTempDirectory } from '../../support/directories.js'
import { usualThreadMode } from '../../support/thread-mode.js'

/** What an operator does needs no timeout: on a slow machine, too, whoever campaigns here was told to. */
const tuning = { electionTimeoutMs: 3000, heartbeatIntervalMs: 100 }

interface Site {
  readonly nodes: Map<string, Node>
  open(id: string, options: Partial<MemberOptions>): Promise<Node>
  close(id: string): Promise<void>
  readonly addresses: Map<string, string>
}

async function withNodes(count: number, run: (site: Site) => Promise<void>): Promise<void> {
  await withTempDirectory(async (directory) => {
    const ids = ['a', 'b', 'c', 'd', 'e']
    const ports = await freePorts(ids.length)
    const addresses = new Map(ids.map((id, at) => [id, `127.0.0.1:${ports[at]}`]))
    const nodes = new Map<string, Node>()
    const site: Site = {
      nodes,
      addresses,
      async open(id, options) {
        const node = await openNode({
          id,
          location: join(directory, id),
          transport: tcp({ listen: addresses.get(id)! }),
          requestTimeoutMs: 30_000,
          tuning,
          ...usualThreadMode,
          ...options,
        })
        nodes.set(id, node)
        return node
      },
      async close(id) {
        const node = nodes.get(id)
        nodes.delete(id)
        await node?.close()
      },
    }
    const founders = ids.slice(0, count)
    const bootstrap = { nodes: founders.map((id) => ({ id, address: addresses.get(id)! })), groups: 2 }
    try {
      await Promise.all(founders.map((id) => site.open(id, { bootstrap })))
      await until(() => ledGroups([...nodes.values()]).size === 3)
      await run(site)
    } finally {
      await Promise.all([...nodes.keys()].map((id) => site.close(id)))
    }
  })
}

/** Groups by the node that leads them, and their voters. */
function ledGroups(nodes: readonly Node[]): Map<number, { leader: string; term: number; voters: readonly string[] }> {
  const led = new Map<number, { leader: string; term: number; voters: readonly string[] }>()
  for (const node of nodes) {
    for (const { group, role, term, voters, learners } of node.status().groups)
      if (role === 'leader' && learners.length === 0) led.set(group, { leader: node.id, term, voters })
  }
  return led
}

function areOn(nodes: readonly Node[], ids: readonly string[]): boolean {
  const led = ledGroups(nodes)
  return led.size === 3 && [...led.values()].every(({ voters }) => [...voters].sort().join() === ids.join())
}

/** The elections from now on, those aside that a leader asked for: leaders of busy groups gather on one node. */
function watchElections(nodes: readonly Node[]): string[] {
  const elections: string[] = []
  for (const node of nodes) {
    const roles = new Map<number, string>()
    node.on('status', ({ group, role, term }) => {
      if (role === 'candidate' && roles.get(group) === 'pre-candidate')
        elections.push(`${node.id} campaigns in term ${term} of group ${group}`)
      roles.set(group, role)
    })
  }
  return elections
}

describe('administration of a cluster', () => {
  it('hazards m1, m4, m7: replacing a node under load applies each write once, and leaves the old node empty and harmless', () =>
    withNodes(3, async (site) => {
      const { nodes } = site
      await site.open('d', { seeds: [site.addresses.get('a')!] })
      await until(() => nodes.get('d')!.status().state === 'member')
      const writer = nodes.get('b')!
      let writing = true
      let acknowledged = 0
      const load = Promise.all(
        Array.from({ length: 4 }, async (_, at) => {
          while (writing) {
            await writer.kv.put(`counter-${at}`, 'x')
            acknowledged++
          }
        }),
      )
      await nodes.get('b')!.cluster.replace('a', 'd')
      expect(
        nodes
          .get('b')!
          .cluster.nodes()
          .map(({ id }) => id),
      ).to.deep.equal(['b', 'c', 'd'])
      await until(() => areOn([...nodes.values()], ['b', 'c', 'd']))
      await until(() => nodes.get('a')!.status().state === 'removed' && nodes.get('a')!.status().groups.length === 0)
      const elections = watchElections([...nodes.values()])
      const seen = acknowledged
      await until(() => acknowledged > seen + 200)
      expect(elections, 'the removed node made nobody campaign').to.deep.equal([])
      writing = false
      await load
      const versions = await Promise.all(
        [0, 1, 2, 3].map(async (at) => (await nodes.get('d')!.kv.get(`counter-${at}`))!.version),
      )
      expect(versions.reduce((sum, version) => sum + version, 0)).to.equal(acknowledged)
    }))

  it('removes every node but the last, and a repeated removal changes nothing', () =>
    withNodes(3, async (site) => {
      const { nodes } = site
      const one = nodes.get('a')!
      await one.kv.put('k', 'v')
      await one.cluster.remove('c')
      await one.cluster.remove('c')
      await until(() => areOn([...nodes.values()], ['a', 'b']))
      await one.cluster.remove('b')
      await until(() => areOn([...nodes.values()], ['a']))
      await Promise.all(['b', 'c'].map((id) => site.close(id)))
      expect((await one.kv.put('k', 'w')).version).to.equal(2)
      expect(await one.cluster.remove('a').catch((error: unknown) => error)).to.be.instanceOf(InvalidArgumentError)
    }))

  it('hazard m12, D7.56: transfers leadership on request during writes, and for all groups before a node closes', () =>
    withNodes(3, async (site) => {
      const { nodes } = site
      const writer = nodes.get('c')!
      const leaderOf = (group: number) => ledGroups([...nodes.values()]).get(group)?.leader
      for (const to of ['a', 'b', 'c', 'a']) {
        const writes = Promise.all(Array.from({ length: 50 }, (_, at) => writer.kv.put(`${to}-${at}`, 'x')))
        await Promise.all([0, 1, 2].map((group) => writer.cluster.transfer(group, to)))
        await until(() => [0, 1, 2].every((group) => leaderOf(group) === to))
        for (const { version } of await writes) expect(version).to.be.at.least(1)
      }
      expect(await writer.cluster.transfer(1, 'nobody').catch((error: unknown) => error)).to.be.instanceOf(
        InvalidArgumentError,
      )
      // As those know them who lead: one of three may have yet to hear of a term.
      const before = ledGroups([...nodes.values()])
      await site.close('a')
      // Whoever was told to campaign won at once, in the very next term: nobody waited for a timeout and tried in vain.
      await until(() => ledGroups([...nodes.values()]).size === 3)
      for (const [group, { term }] of ledGroups([...nodes.values()])) expect(term).to.equal(before.get(group)!.term + 1)
    }))
})
