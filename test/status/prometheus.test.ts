/** Tests the metrics and the example alert rules with Prometheus's own tool. This file needs `promtool` on the PATH. */
import { spawnSync } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Writable } from 'node:stream'
import { fileURLToPath } from 'node:url'
import { expect } from 'chai'
import type { Node } from '../../src/index.js'
import { Queue } from '../../src/queue/index.js'
import { tcp } from '../../src/transport/tcp.js'
import { Authority } from '../support/certificates.js'
import { TestCluster } from '../support/cluster.js'
import { failureOf } from '../support/conditions.js'
import { httpOf } from './support/views.js'

const root = fileURLToPath(new URL('../../../', import.meta.url))
const read = (path: string) => readFileSync(root + path, 'utf8')
const rules = read('examples/prometheus/alerts.yml')
const matches = (text: string, pattern: RegExp) => [...new Set([...text.matchAll(pattern)].map(([, name]) => name!))]

/** Returns what promtool has printed. Throws if it is missing or fails. */
function promtool(args: readonly string[], input = ''): string {
  const { error, status, stdout, stderr } = spawnSync('promtool', args, { cwd: root, input, encoding: 'utf8' })
  if (error !== undefined)
    throw new Error("promtool could not be run. It is in Debian's `prometheus`.", { cause: error })
  expect(status, stdout + stderr).to.equal(0)
  return stdout + stderr
}

describe('the example alert rules', () => {
  it('pass their tests, which expect every alert to fire', () => {
    promtool(['test', 'rules', 'examples/prometheus/alerts.test.yml'])
    const tested = matches(read('examples/prometheus/alerts.test.yml'), /- alertname: (\w+)/g)
    expect(tested).to.have.members(matches(rules, /- alert: (\w+)/g))
  })
})

describe('the scrapes of a cluster in use', () => {
  let authority: Authority
  let cluster: TestCluster
  let client: Node
  let scrapes: string[]
  let to: string

  before(async () => {
    authority = new Authority('metrics')
    let nodes = 0
    const transport = (address: string) => tcp({ listen: address, tls: authority.issue(`node:n${++nodes}`) })
    to = mkdtempSync(join(tmpdir(), 'quorate-archive-'))
    cluster = await TestCluster.open(2, { transport, node: { archive: { to } }, bootstrap: { groups: 1, replicas: 2 } })
    client = await cluster.openClient({ transport: tcp({ tls: authority.issue('node:client') }) })
    const queue = new Queue(client.kv, 'a "quoted\\ name"\n1')
    await queue.work(() => {}).close()
    await queue.add({})
    await client.totals(client.kv.view('orders/'), 'count', () => ['all', { orders: 1 }])
    await failureOf(client.kv.put('k', 'v', { ifVersion: 1 }))
    await client.cluster.backup(new Writable({ write: (_chunk, _encoding, done) => done() }))
    await client.cluster.check()
    const scrape = async (node: Node) => (await httpOf(node, '/metrics')).text
    scrapes = await Promise.all([client, ...cluster.nodes.values()].map(scrape))
  })
  after(async () => {
    await client?.close()
    await cluster?.close()
    authority?.close()
    rmSync(to, { recursive: true, force: true, maxRetries: 3 })
  })

  it('pass `promtool check metrics`', () => {
    for (const scrape of scrapes) expect(promtool(['check', 'metrics'], scrape)).to.equal('')
  })

  it('have a series for each metric and label that the rules select', () => {
    const series = scrapes.flatMap((scrape) => scrape.split('\n')).filter((line) => !line.startsWith('#'))
    const selectors = [...rules.matchAll(/(quorate_\w+)(?:\{(\w+)=~?"([^"]*)"\})?/g)]
    expect(selectors.length).to.be.above(15)
    for (const [selector, name, label, values] of selectors) {
      const pattern = new RegExp(label === undefined ? `^${name}[ {]` : `^${name}\\{(.*,)?${label}="(${values})"`)
      expect(
        series.filter((line) => pattern.test(line)),
        selector,
      ).to.not.deep.equal([])
    }
  })

  it('have exactly the metrics, types and labels that the reference lists', () => {
    const rows = [...read('docs/reference/metrics.md').matchAll(/^\| `(quorate_\w+)` \| (\w+) \|([^|]*)\|/gm)]
    const text = scrapes.join('')
    expect(rows.map(([, name, type]) => `${name} ${type}`)).to.have.members(matches(text, /^# TYPE (.*)/gm))
    for (const [, name, type, labels] of rows) {
      const series = new RegExp(`^${name}${type === 'histogram' ? '_count' : ''}([ {].*)`, 'gm')
      for (const rest of matches(text, series))
        expect(matches(rest, /[{,](\w+)="/g), name).to.have.members(matches(labels!, /`(\w+)`/g))
    }
  })
})
