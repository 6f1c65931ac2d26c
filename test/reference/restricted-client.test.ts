/** Runs every command of the reference that connects to a cluster as a client that is restricted to a prefix. */
import { readdir, writeFile } from 'node:fs/promises'
import { expect } from 'chai'
import { createLocks, openNode } from '../../src/index.js'
import { Queue } from '../../src/queue/index.js'
import { tcp } from '../../src/transport/tcp.js'
import { start } from '../command/support.js'
import { endOf } from '../support/child.js'
import { failureOf } from '../support/conditions.js'
import { openSite, type Site, secretOf } from './support/command-site.js'
import { readSections } from './support/pages.js'

/** The client's prefix is `shop/`, unless the case has another. */
type Case = readonly [line: string, printed: RegExp, prefix?: string]

const allowed: readonly Case[] = [
  ['get shop/a', /^tea\n$/],
  ['put shop/c milk', /^version 1/],
  ['delete shop/doomed', /^deleted/],
  ['scan shop/', /^shop\/a\ttea\n/],
  ['watch shop/', /^put\tshop\/b/],
  ['import rows.csv --key id --prefix shop/rows/', /2 keys imported/],
  ['restore backup --prefix shop/ --only-missing', /0 keys added, 0 changed, 0 deleted, 2 unchanged/],
  ['lock free --key-prefix shop/locks/ -- true', /^$/],
  ['locks --key-prefix shop/locks/', /^held\n/],
  ['indexes shop/', /^shop\/items\/ {2}name /],
  ['indexes shop/items/ --drop name', /dropped\n$/],
  ['totals shop/', /^shop\/items\/ {2}count {2}ready/],
  ['totals shop/items/ --drop count', /dropped\n$/],
  ['queues', /^mails: .* 1 failed/, 'queues/'],
  ['queues mails', /^mails: .* 1 failed/, 'queues/mails/'],
  ['queue mails', /^first\tfailed\t/, 'queues/mails/'],
  ['pause mails', /is paused/, 'queues/mails/'],
  ['resume mails', /is not paused/, 'queues/mails/'],
  ['failed mails', /^first\t/, 'queues/mails/'],
  ['retry mails first', /^1 job retried/, 'queues/mails/'],
]

const outside = /no permission.* entry in the `clients` option.*\(NOT_ALLOWED\)$/
const needsNode = /the credentials of a node.*\((NOT_ALLOWED|NO_WORKERS)\)$/
const refused: readonly Case[] = [
  ...[
    'get other',
    'put other milk',
    'delete other',
    'scan',
    'watch other',
    'export file --prefix other',
    'import mixed.csv --key id',
    'lock free -- true',
    'locks',
    'indexes',
    'indexes people/ --drop name',
    'totals',
    'totals people/ --drop count',
    'queues',
    'jobs',
    'queue mails',
    'pause mails',
    'resume mails',
    'failed mails',
    'retry mails --all',
  ].map((line): Case => [line, outside]),
  ...[
    'status',
    'export file',
    'backup file',
    'restore backup',
    'check',
    'safe-to-stop a',
    'drain a',
    'undrain a',
    'remove-node a --force',
    'run word-count --prefix shop/ --out result',
  ].map((line): Case => [line, needsNode]),
  ['lock held --try --key-prefix shop/locks/ -- true', /LOCK_TIMEOUT/],
]

describe('a client that is restricted to a prefix', () => {
  let site: Site
  let locks: ReturnType<typeof createLocks>
  before(async () => {
    site = await openSite()
    locks = createLocks(site.node.kv, { prefix: 'shop/locks/', session: { ttlMs: 3_600_000 } })
    await locks.acquire('held')
    await site.node.kv.put('shop/doomed', '')
    await site.node.kv.view('shop/items/').withIndex('name', String).buildIndexes()
    await (await site.node.totals(site.node.kv.view('shop/items/'), 'count', () => ['all', { items: 1 }])).close()
    await writeFile('mixed.csv', 'id,amount\nshop/new,1\nzoo/new,2\n')
  })
  after(() => locks.close().finally(() => site.close()))

  function run(line: string, prefix = 'shop/') {
    process.env['QUORATE_SECRET'] = secretOf(prefix)
    return site.run(line)
  }

  it('is tried with every command that has --seeds [check]', () => {
    const tried = ['serve', ...[...allowed, ...refused].map(([line]) => line.split(' ')[0])]
    for (const [title, rows] of readSections('commands.md'))
      if (rows.some(({ name }) => name === '--seeds')) expect(tried).to.include(title.split(' ')[1])
  })

  for (const [line, printed, prefix] of allowed)
    it(`can run quorate ${line}`, async () => {
      const { code, out, error } = await run(line, prefix)
      expect(code, error).to.equal(0)
      expect(out).to.match(printed)
    })

  for (const [line, printed] of refused)
    it(`is refused quorate ${line}, which leaves no key or file`, async () => {
      const state = () => Promise.all([readdir('.'), site.node.kv.count({})])
      const before = await state()
      const { code, error } = await run(line)
      expect(error).to.match(printed)
      expect(code).to.equal(1)
      expect(await state()).to.deep.equal(before)
    })

  it('cannot join the cluster with quorate serve', async () => {
    process.env['QUORATE_SECRET'] = secretOf('shop/')
    const { code, error } = await endOf(start(site.directory, 'serve', '--id', 'b', '--listen', '0'))
    expect(error).to.match(/quorate serve: .*restricted permissions/)
    expect(code).to.equal(1)
  })

  it('notices the indexes of a view whose prefix is shorter than that of the imported keys', async () => {
    await site.node.kv
      .view('shop/indexed/')
      .withIndex('all', () => 1)
      .put('first', {})
    const line = 'import rows.csv --key id --prefix shop/indexed/rows/'
    expect((await run(line)).error).to.include('pass --reset-indexes')
    expect(await run(`${line} --reset-indexes`)).to.include({ code: 0 })
  })

  it('works on a queue within its prefix, and is refused another', async () => {
    const transport = tcp({ secret: secretOf('queues/mails/') })
    await using client = await openNode({ role: 'client', seeds: [site.address], transport, requestTimeoutMs: 60_000 })
    const [mails, other] = [new Queue(client.kv, 'mails'), new Queue(client.kv, 'other')]
    await using _worker = mails.work(() => 'sent')
    expect(await mails.result(await mails.add('data', { id: 'second' }))).to.equal('sent')
    expect(await failureOf(other.add('data'))).to.include({ code: 'NOT_ALLOWED' })
    expect(await failureOf(other.result('id'))).to.include({ code: 'NOT_ALLOWED' })
  })
})
