/** Tests how broken links appear in the status, the metrics, the page and the command, over real connections. */
import { isDeepStrictEqual } from 'node:util'
import { expect } from 'chai'
import type { BrokenLink, Node } from '../../src/index.js'
import { linkWarnings } from '../../src/status/broken-links.js'
import { until } from '../support/conditions.js'
import { ProxiedCluster, patient } from '../support/proxied-cluster.js'
import { currentBuild } from '../support/released-build.js'
import { httpOf, metricsOf, statusCommand } from './support/views.js'

const ids = ['a', 'b', 'c']

/** Waits for a value, because on a loaded machine any link may look broken for a moment. */
const untilEqual = (read: () => unknown, expected: unknown) =>
  until(async () => isDeepStrictEqual(await read(), expected), read)
const untilMatch = (read: () => Promise<string>, pattern: RegExp) => until(async () => pattern.test(await read()), read)

async function linksOf(node: Node) {
  const metrics = await metricsOf(node)
  const gauges = ['relayed', 'unreachable'].map((state) => metrics[`node_broken_links{state="${state}"}`])
  return [node.status().brokenLinks, ...gauges]
}

describe('broken links in the status', () => {
  it('shows the relayed links of clients and of members with and without a thread, until they heal', () =>
    ProxiedCluster.run([...ids, 'd'], async (cluster) => {
      const [a, b, c, d] = await cluster.startWithOneHolder((id) => ({ thread: id === 'b' || id === 'c' }))
      const client = await cluster.openClient()
      const senders = [c!, d!, client]
      for (const from of ['c', 'd', 'client']) cluster.silence('a', from)
      await Promise.all(senders.map(({ kv }) => kv.increment('counter')))
      for (const node of senders) await untilEqual(() => linksOf(node), [[{ node: 'a', relay: 'b' }], 1, 0])

      const metrics = await metricsOf(b!)
      expect(metrics.relay_forwarded_requests_total).to.be.at.least(senders.length)
      expect(metrics.relay_dropped_requests_total).to.equal(0)
      expect(await metricsOf(client)).to.not.have.property('relay_forwarded_requests_total')
      const warning = /node a cannot be reached directly from c \(relayed by b\), d \(relayed by b\)/
      await untilMatch(async () => (await httpOf(b!, '/')).text, warning)
      await untilMatch(async () => (await httpOf(client, '/ready')).text, /^yes.*from this client \(relayed by b\)/s)
      await untilMatch(async () => String((await client.clusterStatus()).warnings), /b\), this client \(relayed by b\)/)

      cluster.proxy.link('client', 'a').set({ holdForward: false, holdBackward: false })
      await untilMatch(async () => (await statusCommand(cluster.addressOf('b'))).out, warning)
      await cluster.proxy.heal()
      for (const node of senders) await untilEqual(() => linksOf(node), [[], 0, 0])
      expect(String((await a!.kv.get('counter'))?.value)).to.equal('3')
    }))

  it('distinguishes a node that only the caller cannot reach from one that is down', () =>
    ProxiedCluster.run(ids, async (cluster) => {
      const nodes = await Promise.all(ids.map((id) => cluster.start(id, currentBuild, { thread: false })))
      await Promise.all(nodes.map((node) => node.ready(patient)))
      const client = await cluster.openClient()
      const findings = async () => {
        const { problems, warnings } = await client.clusterStatus({ timeoutMs: 500 })
        return `${problems.join('\n')} | ${warnings}`
      }
      const ledBy = (leader: string, read: () => Promise<string>) => async () => {
        for (const group of [0, 1, 2]) await nodes[1]!.cluster.transfer(group, leader, patient)
        return read()
      }
      const command = async () => (await statusCommand(cluster.addressOf('b'))).out
      const page = async () => (await httpOf(client, '/')).text
      cluster.silence('a')
      await untilMatch(ledBy('b', findings), /^node a does not respond: .*\bb recently heard from node a/)
      await untilMatch(ledBy('a', findings), /^node a does not respond: .*b and c recently heard from node a/)
      await untilMatch(ledBy('a', command), /group 1: led by a \(not reached\)/)
      await untilMatch(ledBy('a', page), /a \(not reached\)/)

      await cluster.stop('a')
      await cluster.refuse('a')
      for (const node of nodes.slice(1)) await untilEqual(() => linksOf(node), [[{ node: 'a', relay: null }], 0, 1])
      await untilEqual(async () => [(await client.clusterStatus()).warnings, nodes[1]!.status().warnings], [[], []])
    }))

  it('warns of a link without a relay only if its target has reported', () => {
    const member = (id: string) => ({ id, role: 'member', groups: [] }) as const
    const brokenLinks: BrokenLink[] = ['b', 'c'].map((node) => ({ node, relay: null }))
    expect(linkWarnings([{ ...member('a'), brokenLinks }, member('b')])).to.deep.equal([
      'node b cannot be reached directly from a (no relay)',
    ])
  })
})
