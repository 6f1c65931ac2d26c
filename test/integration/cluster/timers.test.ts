/**
 * Tests that timers are a cluster-wide setting: a node's options apply at bootstrap, and cause a warning if they differ
 * later.
 */
import { join } from 'node:path'
import { expect } from 'chai'
import { Seams } from '../../../sim/nodes/seams.js'
import { type Node, openNode } from '../../../src/index.js'
import { Lease } from '../../../src/raft/leader/lease.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'
import { until } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import { unpackRelease } from '../../support/release-directories.js'
import { withSite } from '../../support/site.js'

/** What quorate says of timers that are not obeyed. */
async function withWarnings(run: (warnings: string[]) => Promise<void>): Promise<void> {
  const warnings: string[] = []
  const listen = (warning: Error & { code?: string }) => {
    if (warning.code === 'QUORATE_TIMERS') warnings.push(warning.message)
  }
  process.on('warning', listen)
  try {
    await run(warnings)
  } finally {
    process.off('warning', listen)
  }
}

describe('timers of a cluster', () => {
  it('are fixed at bootstrap, and a different value later is reported and ignored', () =>
    withWarnings((warnings) =>
      withSite(async (site) => {
        const ids = ['a', 'b', 'c']
        const timers = { electionTimeoutMs: 300, heartbeatIntervalMs: 60 }
        await site.assignAddresses(...ids)
        const founding = { bootstrap: { nodes: site.list(...ids) }, tuning: { electionTimeoutMs: 300 } }
        for (const node of await Promise.all(ids.map((id) => site.open(id, founding))))
          expect(node.status().timers).to.deep.equal(timers)
        await until(() => site.isReplicatedOn(...ids))
        await site.close('a')
        const a = await site.open('a', { tuning: { electionTimeoutMs: 5000 } })
        await until(() => warnings.length > 0)
        expect(a.status().timers).to.deep.equal(timers)
        expect(warnings).to.have.length(1)
        expect(warnings[0]).to.match(
          /node a uses its cluster's `electionTimeoutMs` 300, .* and ignores the configured `electionTimeoutMs` 5000, .* apply only when a cluster is bootstrapped/,
        )
        await site.assignAddresses('d')
        const d = await site.open('d', { seeds: [site.address('a')] })
        expect(d.status().timers).to.deep.equal(timers)
        await until(() => d.status().state === 'member')
        expect(warnings).to.have.length(1)
      }),
    ))

  it('must match among the initial members, which otherwise report the mismatch and wait', () =>
    withSite(async (site) => {
      await site.assignAddresses('a', 'b')
      const bootstrap = { nodes: site.list('a', 'b') }
      const a = await site.open('a', { bootstrap, tuning: { electionTimeoutMs: 300 } })
      await site.open('b', { bootstrap })
      await until(() => /or different options/.test(a.status().waitingFor?.[0]?.reason ?? ''))
    }))

  it('are adopted from a node after an upgrade from 0.1.0-preview, and leases are unused until all nodes agree', () =>
    withWarnings((warnings) =>
      withTempDirectory(async (directory) => {
        await unpackRelease('cluster-closed', directory)
        const network = new MemoryNetwork()
        const nodes = new Map<string, Node>()
        const open = async (id: string, electionTimeoutMs: number) => {
          const tuning = { electionTimeoutMs, heartbeatIntervalMs: 50 }
          nodes.set(id, await openNode({ location: join(directory, id), transport: network.transport(id), tuning }))
        }
        const seams = new Seams()
        let looks = 0
        seams.replace(Lease, 'holds', (holds) => {
          return function (roundOf) {
            looks++
            return holds.call(this, roundOf)
          }
        })
        /** Whether leaders make use of leases. */
        const trustsLeases = async () => {
          looks = 0
          await Promise.all([...nodes.values()].map((node) => node.kv.get('key 1', { consistency: 'lease' })))
          return looks > 0
        }
        try {
          await Promise.all([open('a', 200), open('b', 300), open('c', 300)])
          // One of them or two live by others than the cluster's.
          await until(() => warnings.length > 0)
          expect(warnings.join()).to.match(/until it is restarted/)
          for (let round = 0; round < 20; round++) expect(await trustsLeases()).to.equal(false)
          // Each start is by the cluster's: for some that changes something.
          for (const id of [...nodes.keys()]) {
            await nodes.get(id)!.close()
            await open(id, 300)
          }
          const all = () => [...nodes.values()].map((node) => node.status().timers)
          expect(all()).to.deep.equal([all()[0], all()[0], all()[0]])
          await until(trustsLeases)
        } finally {
          seams.remove()
          await Promise.all([...nodes.values()].map((node) => node.close()))
        }
      }),
    ))
})
