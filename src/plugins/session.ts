/**
 * The entry point `quorate/session`: a session store for express-session. It does not import express-session. The
 * caller passes the module in, so that only one copy of its `Store` class is loaded.
 */
import { string } from '../base/options/option-kinds.js'
import { checkArgument } from '../base/options/options.js'
import { queueMicrotask } from '../base/runtime.js'
import type { Store } from '../engine/kv/store.js'

export type * from '../engine/kv/kv.js'
export type * from '../engine/kv/store.js'
export type * from '../engine/kv/view.js'

/** The part of the express-session module that `sessionStore` needs. */
export interface SessionModule<Base extends object> {
  readonly Store: abstract new () => Base
}

/** The part of a session that the store reads. */
export interface SessionRecord {
  readonly cookie: { readonly maxAge?: number | null | undefined }
}

type Callback<Result> = (error?: unknown, result?: Result) => void

/** The TTL of sessions whose cookies have no expiry. */
const defaultTtlMs = 86_400_000

/**
 * Creates a session store for express-session. `prefix` is the prefix of its keys (default: `sessions/`).
 *
 * A session expires with its cookie, or after one day if the cookie has no expiry. Every request in a session causes a
 * write, which extends the session.
 *
 * @example
 * app.use(session({ store: sessionStore(session, node.kv), secret, resave: false, saveUninitialized: false }))
 */
export function sessionStore<Base extends object>(session: SessionModule<Base>, kv: Store, prefix = 'sessions/'): Base {
  checkArgument('prefix', prefix, string)
  const sessions = kv.view<SessionRecord>(prefix)
  const Parent = session.Store as unknown as new () => object
  class QuorateSessions extends Parent {
    get(id: string, callback: Callback<SessionRecord | null>): void {
      callBackWith(
        sessions.get(id).then((entry) => entry?.value ?? null),
        callback,
      )
    }

    set(id: string, record: SessionRecord, callback?: Callback<void>): void {
      callBackWith(
        sessions.put(id, record, { ttlMs: ttlOf(record) }).then(() => undefined),
        callback,
      )
    }

    /** Updates only the cookie, so that data written by a concurrent request is kept. */
    touch(id: string, record: SessionRecord, callback?: Callback<void>): void {
      const ttlMs = ttlOf(record)
      const touched = sessions.update(id, (current) => current && { ...current.value, cookie: record.cookie }, {
        ttlMs,
      })
      callBackWith(
        touched.then(() => undefined),
        callback,
      )
    }

    destroy(id: string, callback?: Callback<void>): void {
      callBackWith(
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
      callBackWith(read(), callback)
    }

    length(callback: Callback<number>): void {
      callBackWith(sessions.count(), callback)
    }

    clear(callback?: Callback<void>): void {
      callBackWith(
        sessions.clear().then(() => undefined),
        callback,
      )
    }
  }
  return new QuorateSessions() as unknown as Base
}

/** A cookie's `maxAge` is a getter that returns its remaining time. */
function ttlOf({ cookie: { maxAge } }: SessionRecord): number {
  return typeof maxAge === 'number' ? Math.max(maxAge, 0) : defaultTtlMs
}

/** Calls back outside the promise chain, so that an exception from the callback is not taken for a store error. */
function callBackWith<Result>(result: Promise<Result>, callback: Callback<Result> | undefined): void {
  result.then(
    (value) => queueMicrotask(() => callback?.(null, value)),
    (error: unknown) => queueMicrotask(() => callback?.(error)),
  )
}
