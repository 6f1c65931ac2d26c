/** Tests that a missing volume never becomes an empty store, and the one-time step that permits a new one. */
import { existsSync, mkdirSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect } from 'chai'
import { Seams } from '../../sim/nodes/seams.js'
import { DataDirectory } from '../../src/engine/directory/data-directory.js'
import { openLevel } from '../../src/engine/storage/leveldb/open-level.js'
import { type MemberOptions, type Node, open, openLocal, verifyArchive } from '../../src/index.js'
import { expectFailure } from '../backup/archive/support.js'
import { inProcess } from '../command/in-process.js'
import { main } from '../command/support.js'
import { endOf, killChild, spawnChild, watchOutput } from '../support/child.js'
import { until } from '../support/conditions.js'
import { S3Mock, s3Error } from '../support/s3-mock.js'
import { type Site, withSite } from '../support/site.js'

const ids = ['a', 'b', 'c']
const needsInit = /run "quorate init .*" once/
const init = (site: Site, name: string) => inProcess(site.directory, ['init', site.location(name)])
const initFile = (site: Site, name: string) => join(site.location(name), 'quorate-init')
const lose = (site: Site, name: string) => rmSync(site.location(name), { recursive: true })

function scenario(title: string, run: (site: Site) => Promise<void>): void {
  it(title, () =>
    withSite(async (site) => {
      await site.assignAddresses(...ids)
      await run(site)
    }),
  )
}

/** Opens `a` as the README does. */
async function openFirst(site: Site, variables: Record<string, string> = {}): Promise<Node> {
  const env = { QUORATE_BOOTSTRAP: `a=${site.address('a')}`, ...variables }
  const node = (await open({ location: site.location('a'), env })) as Node
  site.nodes.set('a', node)
  return node
}

/** Leaves a timeline with one key in the archive, or that of a store that was never written to. */
async function archiveOf(site: Site, key?: string) {
  const archive = { to: site.location('archive') }
  await using store = await openLocal({ location: site.location('earlier'), archive })
  if (key !== undefined) await store.kv.put(key, 'paid')
  return archive
}

describe('a sole initial member', () => {
  scenario('with seeds waits for them, and joins them', async (site) => {
    const a = await openFirst(site)
    await a.kv.put('order', 'paid')
    for (const id of ['b', 'c']) await site.open(id, { seeds: [site.address('a')] })
    expect(await a.cluster.checkStop('a', { wait: true })).to.include({ isSafe: true })
    await site.close(...ids)
    lose(site, 'a')
    await init(site, 'a')
    const seeds = { QUORATE_SEEDS: ids.map((id) => site.address(id)).join() }
    await expectFailure(openFirst(site, { ...seeds, QUORATE_OPEN_TIMEOUT_MS: '200' }), 'TIMEOUT', /never creates/)
    await Promise.all([site.open('b'), site.open('c')])
    const rejoined = await openFirst(site, { ...seeds, NODE_ENV: 'production' })
    expect(await rejoined.kv.get('order', { timeoutMs: 60_000 })).to.not.equal(undefined)
    expect(existsSync(initFile(site, 'a'))).to.equal(false)
  })

  scenario('does not count its own address as a seed', async (site) => {
    await (await openFirst(site, { QUORATE_SEEDS: site.address('a') })).kv.put('order', 'paid')
  })

  scenario('needs quorate init in production, once for each cluster', async (site) => {
    const env = { ...process.env, NODE_ENV: 'production' }
    const line = [main, 'serve', '--bootstrap', `a=${site.address('a')}`, '--data', site.location('a')]
    const serve = () => spawnChild(process.execPath, line, { env })
    expect((await endOf(serve())).error).to.match(needsInit)
    expect(existsSync(site.location('a'))).to.equal(false)
    expect(await init(site, 'a')).to.include({ code: 0 })
    const child = serve()
    await watchOutput(child.stderr)(/ready in cluster/).finally(() => killChild(child))
    expect(existsSync(initFile(site, 'a'))).to.equal(false)
    expect((await init(site, 'a')).error).to.match(/has a store already.*NOT_EMPTY/)
    await (await openFirst(site, { NODE_ENV: 'production' })).ready()
    await site.wipe('a')
    // Only the engine's thread can tell that this directory is empty.
    mkdirSync(join(site.location('a'), 'lost+found'), { recursive: true })
    const restore = { QUORATE_RESTORE: (await archiveOf(site, 'order')).to }
    for (const variables of [{}, restore])
      await expectFailure(openFirst(site, { NODE_ENV: 'production', ...variables }), 'NO_DATA', needsInit)
    expect(await init(site, 'a')).to.include({ code: 0 })
    const restored = await openFirst(site, { NODE_ENV: 'production', ...restore })
    expect(await restored.kv.get('order', { timeoutMs: 60_000 })).to.not.equal(undefined)
  })

  scenario('keeps its permission until the first start has stored an identity', async (site) => {
    const env = { QUORATE_BOOTSTRAP: `a=${site.address('a')}`, NODE_ENV: 'production' }
    await init(site, 'a')
    const seams = new Seams()
    seams.replace(DataDirectory, 'assign', () => () => Promise.reject(new Error('the power fails')))
    const interrupted = open({ location: site.location('a'), env, thread: false }).catch(String)
    expect(await interrupted.finally(() => seams.remove())).to.match(/the power fails/)
    await (await openFirst(site, env)).close()
    // This is what a crash between the identity and the deletion leaves.
    writeFileSync(initFile(site, 'a'), '')
    await openFirst(site, env)
    expect(existsSync(initFile(site, 'a'))).to.equal(false)
  })

  scenario('is held to the same rules if it was waiting for a longer list', async (site) => {
    await site.open('a', { bootstrap: { nodes: site.list(...ids) } })
    await site.close('a')
    await expectFailure(openFirst(site, { NODE_ENV: 'production' }), 'NO_DATA', needsInit)
    const waiting = await openFirst(site, { QUORATE_SEEDS: site.address('b') })
    await expectFailure(waiting.kv.put('order', 'paid', { timeoutMs: 500 }), 'TIMEOUT', /waiting for initial member/)
    await site.close('a')
    await init(site, 'a')
    await (await openFirst(site, { NODE_ENV: 'production' })).kv.put('order', 'paid')
    expect(existsSync(initFile(site, 'a'))).to.equal(false)
  })
})

describe('an empty directory whose archive has data', () => {
  const kinds = {
    'local store': (site: Site, archive: MemberOptions['archive']) =>
      openLocal({ location: site.location('a'), archive }),
    'sole member': (site: Site, archive: MemberOptions['archive']) => site.open('a', { bootstrap: true, archive }),
  }
  for (const [kind, openStore] of Object.entries(kinds)) {
    scenario(`becomes a ${kind} only after quorate init, which deletes nothing`, async (site) => {
      const archive = await archiveOf(site, 'order')
      const [timeline] = await verifyArchive(archive.to)
      await expectFailure(openStore(site, archive), 'NO_DATA', new RegExp(readdirSync(archive.to)[0]!))
      expect((await inProcess(site.directory, ['scan', '--local', 'a'])).error).to.match(/no local store/)
      expect(await init(site, 'a')).to.include({ code: 0 })
      await (await openStore(site, archive)).close()
      expect(existsSync(initFile(site, 'a'))).to.equal(false)
      expect(await init(site, 'a')).to.include({ code: 1 })
      await (await openStore(site, archive)).close()
      expect(await verifyArchive(archive.to)).to.deep.include(timeline)
      lose(site, 'a')
      await expectFailure(openStore(site, archive), 'NO_DATA', needsInit)
    })

    scenario(`does not become a ${kind} while the archive cannot be listed`, async (site) => {
      await using mock = await S3Mock.start()
      const archive = { to: 's3://backups/shop', s3: mock.options }
      mock.intercept = () => s3Error(403, 'AccessDenied')
      expect(await expectFailure(openStore(site, archive), 'OPEN_FAILED', needsInit)).to.include({ retryable: false })
      mock.intercept = () => s3Error(503, 'SlowDown')
      expect(await expectFailure(openStore(site, archive), 'UNAVAILABLE', needsInit)).to.include({ retryable: true })
      mock.intercept = () => undefined
      await (await openStore(site, archive)).close()
    })
  }

  scenario('is refused after an interrupted first start too', async (site) => {
    const archive = await archiveOf(site, 'order')
    const location = site.location('a')
    await (await openLevel(join(location, 'local'), { cacheBytes: 1 << 20, writeBufferBytes: 1 << 20 })).close()
    await expectFailure(openLocal({ location, archive }), 'NO_DATA', needsInit)
  })

  scenario('is not refused for a store that was never written to, but for an incomplete copy', async (site) => {
    const archive = await archiveOf(site)
    const copy = join(archive.to, '0123456789abcdef-01234567/000000000')
    const segment = (sequence: number, kind: string) =>
      join(copy, `00${sequence}-2026-01-01T000000.000Z-0123456789ab-0.${kind}`)
    mkdirSync(copy, { recursive: true })
    writeFileSync(segment(1, 'data'), '')
    await expectFailure(openLocal({ location: site.location('a'), archive }), 'NO_DATA', /0123456789abcdef-01234567/)
    writeFileSync(segment(2, 'empty'), '')
    await (await openLocal({ location: site.location('a'), archive })).close()
  })

  scenario('keeps initial members waiting until each is confirmed, but lets one of them rejoin', async (site) => {
    const options = { bootstrap: { nodes: site.list(...ids) }, archive: await archiveOf(site, 'order') }
    const nodes = await Promise.all(ids.map((id) => site.open(id, options)))
    const objects = (node: Node) => node.status().problems.some((problem) => needsInit.test(problem))
    await until(() => nodes.every(objects))
    await expectFailure(nodes[0]!.kv.get('order', { timeoutMs: 100 }), 'TIMEOUT', needsInit)
    for (const id of ['a', 'b']) expect(await init(site, id)).to.include({ code: 0 })
    await until(() => !objects(nodes[0]!) && !objects(nodes[1]!))
    await expectFailure(nodes[0]!.kv.get('order', { timeoutMs: 500 }), 'TIMEOUT', /initial member/)
    expect(nodes.map((node) => node.status().state)).to.deep.equal(['founding', 'founding', 'founding'])
    await init(site, 'c')
    await Promise.all(nodes.map((node) => node.ready()))
    expect(ids.filter((id) => existsSync(initFile(site, id)))).to.deep.equal([])
    await nodes[0]!.kv.put('new', 'paid')
    await site.wipe('a')
    expect(await (await site.open('a', options)).kv.get('new')).to.not.equal(undefined)
  })

  scenario('lets waiting initial members go on once one of them restores it', async (site) => {
    const options = { bootstrap: { nodes: site.list('a', 'b') }, archive: await archiveOf(site, 'order') }
    const [a] = await Promise.all([site.open('a', options), site.open('b', options)])
    await until(() => needsInit.test(a.status().problems.join()))
    await site.close('b')
    await site.open('b', { ...options, bootstrap: { ...options.bootstrap, restoreFrom: options.archive.to } })
    expect(await a.kv.get('order')).to.not.equal(undefined)
  })
})
