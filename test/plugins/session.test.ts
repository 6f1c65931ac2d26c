/** Tests the expiry and the touches of the session store, with the real express-session on a local store. */
import { promisify } from 'node:util'
import { expect } from 'chai'
import session from 'express-session'
import type { Store } from '../../src/index.js'
import { sessionStore } from '../../src/plugins/session.js'
import { failureOf } from '../support/conditions.js'
import { useLocalStore } from './support/local-store.js'

const minuteMs = 60_000
const hourMs = 60 * minuteMs
const dayMs = 24 * hourMs

interface Data {
  cookie: session.Cookie
  user?: string
}

const cookieOf = (options: object): session.Cookie =>
  new (session.Cookie as new (options: object) => session.Cookie)(options)
const lasting = (maxAge: number, user = 'ada'): Data => ({ cookie: cookieOf({ maxAge }), user })

/** A session store with promises. `load` returns a session as a request sees it. */
function open(kv: Store) {
  const store = sessionStore(session, kv)
  const method =
    <Args extends unknown[], Result = void>(name: keyof session.Store) =>
    (...args: Args): Promise<Result> =>
      Reflect.apply(promisify(store[name] as () => void), store, args)
  return {
    get: method<[string], Data | null>('get'),
    load: method<[string], Data & session.Session>('load'),
    set: method<[string, object]>('set'),
    touch: method<[string, object]>('touch'),
    destroy: method<[string]>('destroy'),
    all: method<[], object>('all'),
    length: method<[], number>('length'),
  }
}

describe('the session store', () => {
  const local = useLocalStore()
  let store: ReturnType<typeof open>
  /** The store of another process. */
  let other: typeof store
  beforeEach(() => {
    store = open(local.kv)
    other = open(local.kv)
  })
  const expectTtl = async (ttlMs: number) =>
    expect(await local.kv.ttlMs('sessions/id')).to.be.within(ttlMs - minuteMs, ttlMs + 1000)
  const writeCount = async () => (await local.kv.get('sessions/id'))?.version

  /** Returns a store that runs `interfere` after its first touch has read the session, and before it writes. */
  function interruptedBy(interfere: () => Promise<unknown>): typeof store {
    const view = local.kv.view('sessions/')
    const update = view.update.bind(view)
    let isFirst = true
    view.update = (key, change, options) =>
      update(
        key,
        async (current) => {
          const changed = change(current)
          const wasFirst = isFirst
          isFirst = false
          if (wasFirst) await interfere()
          return changed
        },
        options,
      )
    return open(Object.create(local.kv, { view: { value: () => view } }))
  }

  describe('saving', () => {
    const sources = {
      loaded: () => store.load('id'),
      read: async () => (await store.get('id'))!,
      saved: async () => {
        const data = lasting(hourMs)
        await store.set('id', data)
        return data
      },
    }
    for (const [name, source] of Object.entries(sources))
      it(`writes a session that was ${name} earlier only while it exists`, async () => {
        await other.set('id', lasting(minuteMs))
        const data = Object.assign(await source(), { user: 'bob', cookie: cookieOf({ maxAge: dayMs }) })
        await store.set('id', data)
        expect(await other.get('id')).to.include({ user: 'bob' })
        await expectTtl(dayMs)
        await other.destroy('id')
        await store.set('id', data)
        expect(await local.kv.get('sessions/id')).to.equal(undefined)
      })

    it('creates a session from one that was loaded under another id', async () => {
      await store.set('old', lasting(hourMs))
      await store.set('id', await store.load('old'))
      expect(await other.get('id')).to.include({ user: 'ada' })
    })

    it('converts the data as JSON.stringify does', async () => {
      await store.set('id', { ...lasting(hourMs), roles: new Set(['admin']), score: Number.NaN })
      expect(await other.get('id')).to.deep.include({ roles: {}, score: null })
    })
  })

  describe('expiry', () => {
    const cookies: Record<string, (ms: number) => object> = {
      'a Cookie with maxAge': (maxAge) => cookieOf({ maxAge }),
      'a Cookie with expires': (ms) => cookieOf({ expires: new Date(Date.now() + ms) }),
      'a Cookie that went through JSON': (maxAge) => JSON.parse(JSON.stringify(cookieOf({ maxAge }))),
      'a plain Date': (ms) => ({ expires: new Date(Date.now() + ms) }),
      'a plain timestamp': (ms) => ({ expires: Date.now() + ms }),
      'a plain maxAge': (maxAge) => ({ maxAge }),
    }
    for (const [name, cookie] of Object.entries(cookies))
      it(`follows ${name}`, async () => {
        await store.set('id', lasting(hourMs))
        for (const write of [store.set, store.touch])
          for (const ms of [30 * dayMs, 5 * minuteMs, 100 * 365 * dayMs]) {
            await write('id', { cookie: cookie(ms), user: 'ada' })
            await expectTtl(ms > 3650 * dayMs ? Number.POSITIVE_INFINITY : ms)
            expect(await store.get('id')).to.include({ user: 'ada' })
          }
        await store.set('id', { cookie: cookie(-1) })
        expect(await writeCount()).to.equal(undefined)
      })

    it('is a day for a cookie without one', async () => {
      for (const record of [{ cookie: cookieOf({}) }, { cookie: cookieOf({ expires: false }) }]) {
        await store.set('id', record)
        await expectTtl(dayMs)
        expect(await store.get('id')).not.to.equal(null)
      }
    })

    it('hides a session whose key outlived its cookie, and a touch does not bring it back', async () => {
      await local.kv.put('sessions/id', JSON.stringify(lasting(-1)))
      await store.touch('id', lasting(hourMs))
      expect([await store.get('id'), await store.all(), await store.length()]).to.deep.equal([null, {}, 0])
    })

    it('ends a session that is touched with an expired cookie', async () => {
      await store.set('id', lasting(hourMs))
      await store.touch('id', lasting(-1))
      expect(await store.get('id')).to.equal(null)
    })

    it('passes an invalid session to the callback as an error', async () => {
      for (const write of [store.set, store.touch])
        for (const record of [null, {}, { cookie: { expires: 'soon' } }, lasting(Number.NaN)])
          expect(await failureOf(write('id', record as object))).to.include({ code: 'INVALID_ARGUMENT' })
      expect(() => sessionStore({} as never, local.kv)).to.throw('session.Store')
    })
  })

  describe('a touch', () => {
    beforeEach(() => store.set('id', lasting(hourMs)))

    it('shares a write with the touches of the same tick', async () => {
      await Promise.all(Array.from({ length: 100 }, (_, index) => store.touch('id', lasting((index + 1) * hourMs))))
      expect(await writeCount()).to.equal(2)
      await expectTtl(100 * hourMs)
    })

    it('shares the next write with those that arrive while one is in flight', async () => {
      const later: Promise<void>[] = []
      const busy: typeof store = interruptedBy(async () => {
        for (let hours = 3; hours <= 20; hours++) {
          later.push(busy.touch('id', lasting(hours * hourMs)))
          await local.kv.get('anything')
        }
      })
      await busy.touch('id', lasting(2 * hourMs))
      await Promise.all(later)
      expect(await writeCount()).to.equal(3)
      await expectTtl(20 * hourMs)
    })

    it('fails alone, and the next one is written', async () => {
      let next: Promise<void> | undefined
      const failing: typeof store = interruptedBy(async () => {
        next = failing.touch('id', lasting(dayMs))
        throw new Error('interrupted')
      })
      expect(await failureOf(failing.touch('id', lasting(hourMs)))).to.include({ message: 'interrupted' })
      await next
      await expectTtl(dayMs)
    })

    it('does not restore a session that is destroyed meanwhile', async () => {
      await interruptedBy(() => other.destroy('id')).touch('id', lasting(hourMs))
      await store.touch('id', lasting(hourMs))
      expect(await writeCount()).to.equal(undefined)
    })

    it('keeps the data that is written meanwhile', async () => {
      await interruptedBy(() => other.set('id', lasting(hourMs, 'bob'))).touch('id', lasting(hourMs))
      expect(await store.get('id')).to.include({ user: 'bob' })
    })

    it('is not applied after a `set` that was called later', async () => {
      await Promise.all([store.touch('id', lasting(hourMs)), store.set('id', lasting(dayMs))])
      await expectTtl(dayMs)
      let waiting: Promise<void> | undefined
      const busy: typeof store = interruptedBy(() => {
        waiting = busy.touch('id', lasting(hourMs))
        return busy.set('id', lasting(30 * dayMs))
      })
      await busy.touch('id', lasting(hourMs))
      await waiting
      await expectTtl(30 * dayMs)
    })

    for (const maxAge of [30 * dayMs, 5 * minuteMs])
      it(`of a slow request keeps the maxAge of ${maxAge} that another request has set`, async () => {
        const [slow, login] = [await store.load('id'), await store.load('id')]
        login.cookie.maxAge = maxAge
        // express-session touches, and does not save, a session of which only the cookie has changed.
        await Promise.all([store.touch('id', login), store.touch('id', slow)])
        await expectTtl(maxAge)
        slow.touch()
        await store.touch('id', slow)
        await expectTtl(maxAge)
      })

    it('of a request extends the session', async () => {
      const cookie = { originalMaxAge: hourMs, expires: new Date(Date.now() + 5 * minuteMs) }
      await store.set('id', { cookie })
      const request = await store.load('id')
      request.touch()
      await store.touch('id', request)
      await expectTtl(hourMs)
    })
  })
})
