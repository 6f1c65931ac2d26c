/** Tests who may read the names on the status page: through an application's handler, and through `QUORATE_HTTP`. */
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { get, type IncomingMessage } from 'node:http'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { expect } from 'chai'
import { freeAddresses } from '../../scripts/workspace.js'
import { open, type Quorate } from '../../src/index.js'
import { isLocalRequest } from '../../src/node/environment/status-server.js'
import { statusFetchHandler, statusHandler } from '../../src/status/index.js'
import { withWarnings } from '../support/warnings.js'
import { textOf, withServer } from './support/http.js'

const paths = ['', '/', '/json', '/json/?a', '/metrics', '/live', '/ready']
/** The status of each path, or "names" if its body has those of the lock and of the view. */
const shown = ['names', 'names', 'names', 'names', 200, 200, 200]
const refusedWith = (code: number) => [code, code, code, code, 200, 200, 200]

function visit(request: (path: string) => Promise<{ code: number; text: string }>) {
  return Array.fromAsync(paths, async (path) => {
    const { code, text } = await request(path)
    const names = new Set(text.match(/ada@example\.org|acme-clinic/g))
    return [code, 'one name', 'names'][names.size]
  })
}

describe('the names on the status page', () => {
  let directory: string
  let address: string
  let store: Quorate
  before(async () => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-test-'))
    address = (await freeAddresses(1))[0]!
    store = await open({ location: directory, env: { QUORATE_HTTP: address } })
    await store.locks.acquire('password-reset/ada@example.org')
    await store.kv.view('tenants/{acme-clinic}/').withIndex('name', String).buildIndexes()
  })
  after(async () => {
    await store?.close()
    rmSync(directory, { recursive: true })
  })

  const fail = () => {
    throw new Error('no session for ada@example.org')
  }
  it('are hidden by an authorize that fails, which is reported once', () =>
    withWarnings('QUORATE_AUTHORIZE', async (messages) => {
      const handler = statusFetchHandler(store, { authorize: fail })
      for (const path of ['/', '/json']) await handler(new Request(`http://localhost${path}`))
      await new Promise((resolve) => process.nextTick(resolve))
      expect(messages).to.have.length(1)
    }))

  for (const [title, authorize, expected] of [
    ['are hidden by default', undefined, refusedWith(403)],
    ['are shown if authorize returns true', () => true, shown],
    ['are hidden if it resolves to false', async () => false, refusedWith(403)],
    ['are hidden if it returns another truthy value', () => 'no' as never, refusedWith(403)],
    ['are hidden if it throws', fail, refusedWith(500)],
    ['are hidden if it rejects', async () => fail(), refusedWith(500)],
  ] as const)
    it(title, async () => {
      await withServer(statusHandler(store, { path: '/q', authorize }), async (url) => {
        expect(await visit((path) => textOf(`${url}/q${path}`))).to.deep.equal(expected)
      })
      const handler = statusFetchHandler(store, { path: '/q', authorize })
      const outcomes = await visit(async (path) => {
        const response = await handler(new Request(`http://localhost/q${path}`))
        return { code: response.status, text: await response.text() }
      })
      expect(outcomes).to.deep.equal(expected)
    })

  it('are authorized for each request, even while requests share a query', async () => {
    const inits = ['admin', 'guest', 'admin'].map((cookie) => ({ headers: { cookie } }))
    await withServer(
      statusHandler(store, { authorize: async ({ headers }) => headers.cookie === 'admin' }),
      async (url) => {
        const replies = await Promise.all(inits.map((init) => textOf(url, init)))
        expect(replies.map(({ code }) => code)).to.deep.equal([200, 403, 200])
      },
    )
    const handler = statusFetchHandler(store, { authorize: ({ headers }) => headers.get('cookie') === 'admin' })
    const replies = await Promise.all(inits.map((init) => handler(new Request('http://localhost/json', init))))
    expect(replies.map(({ status }) => status)).to.deep.equal([200, 403, 200])
  })

  it('are shown by QUORATE_HTTP only under a name of loopback', async () => {
    const visitAs = (host: string) =>
      visit(async (path) => {
        const request = get(`http://${address}${path}`, { headers: { host }, agent: false })
        const [response] = await once(request, 'response')
        return { code: response.statusCode, text: await text(response) }
      })
    for (const host of [address, 'LOCALHOST:9000', '[::1]:80']) expect(await visitAs(host), host).to.deep.equal(shown)
    for (const host of ['site.example:8080', '127.0.0.1.site.example', 'localhost.site.example', ':'])
      expect(await visitAs(host), host).to.deep.equal(refusedWith(403))
  })

  it('are not shown by QUORATE_HTTP on a connection beyond loopback, whatever its Host header says', () => {
    const isLocal = (remoteAddress: string | undefined, localAddress: string) =>
      isLocalRequest({ socket: { remoteAddress, localAddress }, headers: { host: 'localhost' } } as IncomingMessage)
    expect(isLocal('::ffff:127.0.0.1', '::ffff:127.0.0.1')).to.equal(true)
    expect(isLocal('::1', '::1')).to.equal(true)
    expect(isLocal('192.0.2.1', '127.0.0.1')).to.equal(false)
    expect(isLocal(undefined, '127.0.0.1')).to.equal(false)
    // A service mesh's proxy connects from loopback to the address of the pod.
    expect(isLocal('127.0.0.6', '192.0.2.2')).to.equal(false)
  })
})
