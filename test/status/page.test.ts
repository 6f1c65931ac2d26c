/** Tests the status page in a real browser. This file needs `chromium` on the PATH. */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect } from 'chai'
import { type Node, openLocal } from '../../src/index.js'
import { Queue, UnrecoverableError } from '../../src/queue/index.js'
import { statusHandler } from '../../src/status/index.js'
import { openBrowser } from '../support/browser.js'
import { TestCluster } from '../support/cluster.js'
import { until } from '../support/conditions.js'
import { textOf, withServer } from './support/http.js'

/** A lock name that would run a script if it were not escaped. */
const hostile = `{x}<script>document.title="harm"</script><img src=x onerror=document.title="harm">\u202e&amp;${'long'.repeat(50)}`
const hostileQueue = '<img src=x onerror=document.title="harm">&amp;'

/** Returns what a browser renders for the page, on a screen as wide as a phone's. */
async function renderInBrowser(url: string) {
  const browser = await openBrowser()
  try {
    // Bypass the content security policy, so that escaping alone has to keep names harmless.
    const page = await browser.newPage({ viewport: { width: 360, height: 800 }, isMobile: true, bypassCSP: true })
    const requested: string[] = []
    // The page refreshes after a few seconds, however slow this machine is. A 204 response leaves it unchanged.
    await page.route('**', (route, request) =>
      requested.push(request.url()) === 1 ? route.continue() : route.fulfill({ status: 204 }),
    )
    await page.goto(url, { timeout: 0 })
    const rowsOf = async (heading: string) => {
      const rows = await page
        .locator('section', { has: page.getByRole('heading', { name: heading }) })
        .locator('tbody tr')
        .all()
      return Promise.all(rows.map((row) => row.locator('td').allTextContents()))
    }
    return {
      title: await page.title(),
      text: await page.locator('body').textContent(),
      nodes: await rowsOf('Nodes'),
      groups: await rowsOf('Groups'),
      locks: await rowsOf('Locks'),
      queues: await rowsOf('Queues'),
      liveTotals: await rowsOf('Totals'),
      totals: await page.locator('dd').allTextContents(),
      replicas: await Promise.all((await page.getByRole('img').all()).map((box) => box.getAttribute('aria-label'))),
      foreign: await page.locator('script, img, iframe').count(),
      width: await page.evaluate('document.documentElement.scrollWidth'),
      requested: [...new Set(requested)],
    }
  } finally {
    await browser.close()
  }
}

describe('the status of a cluster', () => {
  let cluster: TestCluster
  let first: Node

  before(async () => {
    cluster = await TestCluster.open(3)
    first = cluster.nodes.get('n1')!
    await Promise.all([...cluster.nodes.values()].map((node) => node.ready()))
  })
  after(() => cluster?.close())

  it('is served as JSON and as a page that renders in a browser, fits a phone, and escapes names', async () => {
    const held = await first.locks.acquire(hostile, { label: 'the holder' })
    const waiting = first.locks.acquire(hostile, { label: 'who waits' })
    await until(async () => (await first.locks.inspect(hostile)).waiters.length === 1)
    // The queue is in a local store, which no election can make unavailable.
    await using local = await openLocal({ location: join(cluster.directory, 'local') })
    await new Queue(local.kv, hostileQueue).add({})
    const view = local.kv.view<number>(hostile)
    await view.put('a', 1)
    await (await local.totals(view, hostileQueue, (count) => ['all', { count }])).close()
    await view.put('b', 2)
    const keys = await first.kv.count()
    // Capture a healthy status now, because nodes may time out on each other while the browser starts.
    let status = await first.clusterStatus()
    await until(async () => {
      status = await first.clusterStatus()
      return status.problems.length === 0
    })
    const list = await first.locks.list()
    const source = {
      id: first.id,
      status: () => first.status(),
      monitor: { ...first.monitor, kv: local.kv },
      clusterStatus: async () => status,
      locks: { list: async () => list },
    }
    await withServer(statusHandler(source, { authorize: () => true }), async (url) => {
      const { title, text, nodes, groups, locks, foreign, width, requested, ...usage } = await renderInBrowser(url)
      expect(title).to.equal('quorate: healthy')
      expect(text).to.include('The cluster is healthy.')
      expect(nodes.map(([id, address]) => ({ id, address }))).to.deep.equal(cluster.members)
      expect(groups.map(([group, , replicas]) => [group, replicas])).to.deep.equal(
        ['0', '1', '2'].map((group) => [group, '3 of 3: n1, n2, n3']),
      )
      expect(locks.map(([name, holder, , waiters]) => [name, holder, waiters])).to.deep.equal([
        [hostile, 'the holder', 'who waits'],
      ])
      expect(usage.queues.map((row) => row.slice(0, 5))).to.deep.equal([[hostileQueue, '1', '0', '0', '0']])
      expect(usage.liveTotals).to.deep.equal([[hostile, hostileQueue, 'ready', '1', '0', '1 write']])
      expect(usage.totals.join('|')).to.match(new RegExp(`^[\\d.,]+\\|${keys}\\|[\\d.,]+ (Ki)?B\\|none known$`))
      expect(usage.replicas).to.deep.equal(
        cluster.members.flatMap(({ id }) =>
          status.groups.map(({ group, leader }) => `group ${group} on ${id}: ${leader === id ? 'leader' : 'follower'}`),
        ),
      )
      expect(foreign).to.equal(0)
      expect(width, 'nothing is beyond the right edge').to.equal(360)
      expect(requested).to.deep.equal([`${url}/`])

      const json = JSON.parse((await textOf(`${url}/json`)).text)
      expect(json.problems).to.deep.equal([])
      expect(json.locks[0]).to.deep.include({ name: hostile })
      expect(json.groups.map(({ live }: { live: number }) => live)).to.deep.equal([3, 3, 3])
      expect(json.groups.reduce((sum: number, { shards }: { shards: number }) => sum + shards, 0)).to.equal(64)
    })
    await held.release()
    await (await waiting).release()
  })
})

describe('the jobs of a queue', () => {
  it('are reached from a count, paged and filtered in a browser, and their names and errors stay text', async () => {
    const location = mkdtempSync(join(tmpdir(), 'quorate-test-'))
    await using cleanUp = new AsyncDisposableStack()
    cleanUp.defer(() => rmSync(location, { recursive: true }))
    const store = cleanUp.use(await openLocal({ location }))
    const queue = new Queue(store.kv, hostileQueue)
    const group = `">${hostileQueue} +#%`
    await queue.add(0, { id: hostileQueue, group })
    await Promise.all(Array.from({ length: 60 }, (_, index) => queue.add(index)))
    cleanUp.use(queue.work(() => Promise.reject(new UnrecoverableError(hostile))))
    await until(async () => (await queue.counts()).failed === 61)
    const browser = cleanUp.use(await openBrowser())
    await withServer(statusHandler(store, { path: '/q', authorize: () => true }), async (url) => {
      const page = await browser.newPage({ viewport: { width: 360, height: 800 }, isMobile: true })
      page.setDefaultTimeout(0)
      const column = (name: string) => page.locator(`td.${name}`).allTextContents()
      const follow = async (role: 'link' | 'button', name: string) => {
        const from = page.url()
        await page.getByRole(role, { name, exact: true }).click()
        await page.waitForURL(({ href }) => href !== from)
      }
      await page.goto(`${url}/q`)
      await follow('link', '61')
      expect(await page.title()).to.equal(`quorate: failed jobs of ${hostileQueue}`)
      const firstIds = await column('id')
      await follow('link', 'Next page')
      expect([firstIds.length, new Set([...firstIds, ...(await column('id'))]).size]).to.deep.equal([50, 61])
      expect(await page.getByText('Next page').count()).to.equal(0)

      await page.getByLabel('Job group').fill(group)
      await follow('button', 'Filter')
      const cells = await Promise.all(['id', 'group', 'state', 'error'].map(column))
      expect(cells).to.deep.equal([[`${group}{}${hostileQueue}`], [group], ['failed'], [hostile]])
      expect(await page.locator('script, img, iframe').count()).to.equal(0)
      expect(await page.evaluate('document.documentElement.scrollWidth')).to.equal(360)

      await follow('link', 'waiting')
      expect(await page.getByLabel('Job group').inputValue()).to.equal(group)
      expect(await page.locator('body').textContent()).to.include('No jobs.')
    })
  })
})
