/** Tests continuous backup in clusters with real sockets. The torture test adds kills. */
import { randomBytes } from 'node:crypto'
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { expect } from 'chai'
import { parseName } from '../../../src/backup/archive/timeline.js'
import { type MemberOptions, type Node, openNode, verifyArchive, verifyBackup } from '../../../src/index.js'
import { KvClient } from '../../../src/shard/client/kv-client.js'
import { PinTaker } from '../../../src/shard/client/pins/pin-taker.js'
import { archiveProblems } from '../../../src/status/archive.js'
import { toMetrics } from '../../../src/status/metrics.js'
import { totals } from '../../../src/status/page-usage.js'
import { tcp } from '../../../src/transport/tcp.js'
import { TestCluster } from '../../support/cluster.js'
import { until } from '../../support/conditions.js'
import { freePorts } from '../../support/directories.js'
import {
  type ArchiveSite,
  contentOf,
  expectFailure,
  nextPoint,
  outage,
  restoredContent,
  scenario,
  statusOf,
  withRestored,
} from './support.js'

async function openCluster(site: ArchiveSite, size: number, options: Partial<MemberOptions> = {}) {
  const cluster = await TestCluster.open(size, {
    node: { archive: { to: site.to, intervalMs: 100 }, thread: false, ...options },
  })
  return { cluster, node: cluster.nodes.get('n1')!, [Symbol.asyncDispose]: () => cluster.close() }
}

const segmentsOf = (site: ArchiveSite) =>
  site.files().flatMap((file) => {
    const segment = parseName(file.split('/').slice(-2).join('/'))
    return segment ? [{ ...segment, file }] : []
  })

async function fill({ kv }: Node, mebibytes: number): Promise<void> {
  for (let at = 0; at < 8 * mebibytes; at++) await kv.put(`{large}${at % 4}`, randomBytes(128 * 1024))
}

/** The backlog then reaches 8 MiB. */
const tuning = { historyBytes: 256 * 1024, flushBytes: 256 * 1024 }

describe('the archive of a cluster', () => {
  scenario('works with default options, has all writes after closing, and starts a new cluster', async (site) => {
    await using opened = await openCluster(site, 3, { archive: { to: site.to }, thread: undefined })
    const { cluster, node } = opened
    await node.kv.put('a', '1')
    const at = await nextPoint(node)
    const first = await contentOf(node.kv)
    await using client = await cluster.openClient()
    expect((await client.clusterStatus()).archive).to.include({ to: site.to, error: null, lastGap: null })
    const lastBackup = async (atMs: number | null) => {
      const status = { ...(await client.clusterStatus()), archive: { ...statusOf(node), lastPointAtMs: at } }
      return /last backup<\/dt><dd>(.*?)</.exec(totals(status, atMs, at + 5000).text)![1]
    }
    for (const atMs of [null, at - 60_000]) expect(await lastBackup(atMs)).to.equal('5 s ago')
    expect(await lastBackup(at + 2000)).to.equal('3 s ago')
    expect(toMetrics(node.status())).to.match(/^quorate_archive_age_seconds \d/m)
    expect(archiveProblems({ ...statusOf(node), ageMs: 120_001 }).join()).to.match(/no restore point since/)
    await node.kv.put('a', '2')
    const last = await contentOf(node.kv)
    await cluster.close()
    expect(await restoredContent(site.to)).to.deep.equal(last)
    const lines: string[] = []
    const log = (line: string) => lines.push(line)
    await using restored = await openNode({
      location: join(site.directory, 'new'),
      transport: tcp({ listen: '127.0.0.1:0' }),
      bootstrap: { restoreFrom: { from: site.to, at: new Date(at) } },
      archive: { to: site.to },
      logger: { info: log, warn: log, error: log },
    })
    await restored.ready()
    expect(await contentOf(restored.kv)).to.deep.equal(first)
    await nextPoint(restored)
    expect(lines.join()).to.include(`as of ${new Date(at).toISOString()}`)
    expect(await restoredContent({ from: site.to, cluster: restored.status().clusterId })).to.deep.equal(first)
  })

  scenario('warns of members with other options', async (site) => {
    const nodes = (await freePorts(2)).map((port, at) => ({ id: `n${at + 1}`, address: `127.0.0.1:${port}` }))
    const cluster = new TestCluster(join(site.directory, 'cluster'), { nodes })
    await using _ = { [Symbol.asyncDispose]: () => cluster.close() }
    const node = await cluster.start('n1', { archive: { to: site.to, intervalMs: 100 } })
    await cluster.start('n2')
    await node.kv.put('a', '1', { ttlMs: 600_000 })
    const isWarned = (text: string) => async () => (await node.clusterStatus()).warnings!.join().includes(text)
    await until(isWarned('n2 lacks the option archive'))
    await nextPoint(node)
    await cluster.stop('n2')
    await cluster.start('n2', { archive: { to: site.to, intervalMs: 100, retentionMs: Number.POSITIVE_INFINITY } })
    await until(isWarned('has another archive.retentionMs'))
    expect(await withRestored(site.to, ({ kv }) => kv.ttlMs('a'))).to.be.within(1, 600_000)
  })

  scenario('has whole transactions at every point, while shards move', async (site) => {
    await using opened = await openCluster(site, 3)
    const { node } = opened
    const accounts = node.kv.view<number>('accounts/')
    await nextPoint(node)
    let isDone = false
    const transfer = async (worker: number) => {
      for (let round = 0; !isDone; round++)
        await accounts.transaction(async (tx) => {
          for (const [at, amount] of [2, -1, -1].entries()) {
            const key = `${worker}/${(round + at) % 9}`
            await tx.put(key, ((await tx.get(key))?.value ?? 0) + amount)
          }
        })
    }
    const transfers = Promise.all([0, 1, 2, 3, 4, 5].map(transfer))
    try {
      for (let move = 0; move < 10; move++) {
        const { shard, group } = await node.cluster.explain(`accounts/0/${move}`)
        await node.cluster.moveShard(shard, 3 - group)
        await nextPoint(node)
      }
    } finally {
      isDone = true
      await transfers
    }
    await nextPoint(node)
    expect(statusOf(node).lastGap).to.equal(null)
    expect(await restoredContent(site.to)).to.deep.equal(await contentOf(node.kv))
    for (const { atMs } of segmentsOf(site)
      .filter(({ kind }) => kind === 'point')
      .slice(-25))
      await withRestored({ from: site.to, at: atMs }, async ({ kv }) => {
        let sum = 0
        for await (const { value } of kv.view<number>('accounts/').scan()) sum += value
        expect(sum).to.equal(0)
      })
  })

  scenario('does not postpone rebalancing, even if its pins are always open', async (site) => {
    await using opened = await openCluster(site, 4)
    const { cluster: admin, kv } = opened.node
    await admin.drain('n4')
    // The pins then last for a minute, as they do when the archiver stops in the middle of a point.
    site.seams.replace(PinTaker, 'notify', () => async () => {})
    await nextPoint(opened.node)
    await admin.undrain('n4')
    const hasReplica = async () => {
      await kv.put('changing', '')
      return [0, 1, 2].some((group) => admin.membersOf(group).includes('n4'))
    }
    await until(hasReplica, 'a replica on n4', 90_000, 1000)
    await nextPoint(opened.node)
    expect(await restoredContent(site.to)).to.deep.equal(await contentOf(kv))
  })

  scenario('survives a replaced archiver that stores its segment late', async (site) => {
    await using opened = await openCluster(site, 3)
    const { node, cluster } = opened
    await nextPoint(node)
    let [frozen, isThawed] = ['', false]
    site.intercept = (operation, name) => {
      if (operation !== 'put' || name.endsWith('head') || frozen !== '') return undefined
      frozen = statusOf(node).archiver!
      return until(() => isThawed)
    }
    site.seams.replace(
      KvClient,
      'writeMeta',
      (original) =>
        async function (...args) {
          await until(() => isThawed || this.kv !== cluster.nodes.get(frozen)?.kv)
          return original.apply(this, args)
        },
    )
    await node.kv.put('a', '1')
    await until(() => frozen !== '')
    const other = [...cluster.nodes].find(([id]) => id !== frozen)![1]
    for (const key of 'bcd') await other.kv.put(key, '').then(() => nextPoint(other))
    isThawed = true
    await until(() => statusOf(cluster.nodes.get(frozen)!).archiver !== frozen)
    const twins = () =>
      segmentsOf(site).filter((one, _, all) => all.some((two) => two !== one && two.sequence === one.sequence))
    const isLast = ({ writer }: { writer: string }) => writer === segmentsOf(site).at(-1)!.writer
    await until(() => twins().length > 0)
    await nextPoint(other)
    const content = await contentOf(other.kv)
    const [late, linked] = twins().sort((left, right) => Number(isLast(left)) - Number(isLast(right)))
    await cluster.close()
    expect(await verifyArchive(site.to)).to.have.length(1)
    expect(await site.problems()).to.deep.equal([])
    expect(await restoredContent(site.to)).to.deep.equal(content)
    expect(await verifyBackup({ from: site.to, at: late!.atMs })).to.include({ pointAtMs: late!.atMs })
    rmSync(linked!.file)
    expect(await site.problems()).to.have.length(1)
    await expectFailure(verifyBackup(site.to), 'BAD_BACKUP', /is missing/)
  })

  scenario('passes from a member that cannot write to the destination only to one that can', async (site) => {
    await using opened = await openCluster(site, 2)
    const { node } = opened
    await nextPoint(node)
    let cutOff: unknown
    const othersPuts: string[] = []
    site.intercept = (operation, name, store) => {
      if (operation !== 'put') return undefined
      cutOff ??= store
      return (store === cutOff || othersPuts.push(name) === 1) && outage()
    }
    await node.kv.put('a', '1')
    await until(() => /archiving to .* fails: the destination is down/.test(node.status().warnings!.join()))
    await until(() => node.kv.put('~tick', '').then(() => statusOf(node).ageMs > 8000), 'a long outage', 90_000, 100)
    const [at, content] = [Date.now(), await contentOf(node.kv)]
    await node.kv.put('a', '2')
    await nextPoint(node)
    expect(othersPuts[1]).to.match(/probe$/)
    expect(statusOf(node).lastGap).to.equal(null)
    expect(await restoredContent({ from: site.to, at })).to.deep.equal(content)
    expect(await restoredContent(site.to)).to.deep.equal(await contentOf(node.kv))
  })

  scenario('catches up from the backlog, and reports a gap when that has overflowed', async (site) => {
    await using opened = await openCluster(site, 1, { tuning })
    const { node } = opened
    const writeDuringOutage = async (mebibytes: number) => {
      await nextPoint(node)
      site.intercept = outage
      await fill(node, mebibytes)
      // A leader keeps its whole backlog at first, for readers that it does not know yet.
      await until(() => mebibytes > 8 || statusOf(node).ageMs > 32_000, 'a long outage', 90_000, 200)
      site.intercept = undefined
      await nextPoint(node)
      expect(await restoredContent(site.to)).to.deep.equal(await contentOf(node.kv))
    }
    await writeDuringOutage(4)
    expect(statusOf(node).lastGap).to.equal(null)
    await writeDuringOutage(16)
    const { periods, problems } = (await verifyArchive(site.to))[0]!
    expect(problems).to.deep.equal([])
    expect(statusOf(node).lastGap).to.deep.equal({ fromMs: periods[0]!.toMs, toMs: periods[1]!.fromMs })
    expect(node.status().warnings!.join()).to.match(/has a gap from/)
    expect(node.status().troubles.map(({ code }) => code)).to.include.members(['ARCHIVE_FAILED', 'ARCHIVE_GAP'])
  })
})
