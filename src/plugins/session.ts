/**
 * `quorate/session`: sessions of express-session in the store. It imports nothing of express-session: its class comes
 * from the caller, so that there is one of it.
 */
import { text } from '../base/options/option-kinds.js'
import { checkArgument } from '../base/options/options.js'
import { queueMicrotask } from '../base/runtime.js'
import type { Store } from '../engine/kv/store.js'

export type * from '../engine/kv/kv.js'
export type * from '../engine/kv/store.js'
export type * from '../engine/kv/view.js'

/** What express-session exports. */
export interface SessionModule<Base extends object> {
  readonly Store: abstract new () => Base
}

/** Of a session what this needs to know. */
export interface SessionRecord {
  readonly cookie: { readonly maxAge?: number | null | undefined }
}

type Callback<Result> = (error?: unknown, result?: Result) => void

/** Sessions whose cookies have no end of their own. */
const defaultTtlMs = 86_400_000

/**
 * A store for express-session. `prefix`: what the keys begin with; default `sessions/`. A session lasts as long as its
 * cookie, and a day when that has no end. Each request of a session is a write, which gives it new time.
 *
 * @example
 * app.use(session({ store: sessionStore(session, node.kv), secret, resave: false, saveUninitialized: false }))
 */
export function sessionStore<Base extends object>(session: SessionModule<Base>, kv: Store, prefix = 'sessions/'): Base {
  checkArgument('prefix', prefix, text)
  const sessions = kv.view<SessionRecord>(prefix)
  const Parent = session.Store as unknown as new () => object
  class QuorateSessions extends Parent {
    get(id: string, callback: Callback<SessionRecord | null>): void {
      answer(
        sessions.get(id).then((entry) => entry?.value ?? null),
        callback,
      )
    }

    set(id: string, record: SessionRecord, callback?: Callback<void>): void {
      answer(
        sessions.put(id, record, { ttlMs: ttlOf(record) }).then(() => undefined),
        callback,
      )
    }

    /** Only the cookie is new: what another request has written meanwhile stays. */
    touch(id: string, record: SessionRecord, callback?: Callback<void>): void {
      const ttlMs = ttlOf(record)
      const touched = sessions.update(id, (current) => current && { ...current.value, cookie: record.cookie }, {
        ttlMs,
      })
      answer(
        touched.then(() => undefined),
        callback,
      )
    }

    destroy(id: string, callback?: Callback<void>): void {
      answer(
        sessions.delete(id).then(() => undefined),
        callback,
      )
    }

    all(callback: Callback<Record<string, SessionRecord>>): void {
      const read = async () => {
        const found: [string, SessionRecord][] = []
        for await (const { key, value } of sessions.scan()) found.push([key, value])
        return Object.fromEntries(found)
      }
      answer(read(), callback)
    }

    length(callback: Callback<number>): void {
      answer(sessions.count(), callback)
    }

    clear(callback?: Callback<void>): void {
      answer(
        sessions.clear().then(() => undefined),
        callback,
      )
    }
  }
  return new QuorateSessions() as unknown as Base
}

/** A cookie computes what is left of it. */
function ttlOf({ cookie: { maxAge } }: SessionRecord): number {
  return typeof maxAge === 'number' ? Math.max(maxAge, 0) : defaultTtlMs
}

/** What the callback throws is the application's own, and no failure of the store. */
function answer<Result>(result: Promise<Result>, callback: Callback<Result> | undefined): void {
  result.then(
    (value) => queueMicrotask(() => callback?.(null, value)),
    (error: unknown) => queueMicrotask(() => callback?.(error)),
  )
}
