/**
 * Injected bugs in locks. They give a lock two holders, or make it impossible to acquire.
 */
import type { KeyLike, KeyValue } from '../../../src/kv/kv.js'
import { HeldLock } from '../../../src/lock/handle.js'
import { Session } from '../../../src/lock/session.js'
import { KvStore } from '../../../src/view/kv-store.js'
import { lockPrefix } from '../clients/lockers.js'
import type { NodeMutation } from './mutation.js'

const isQueueEntry = (key: KeyLike | undefined): key is string => typeof key === 'string' && key.startsWith(lockPrefix)

export const lockMutations: readonly NodeMutation[] = [
  {
    name: 'place-without-lease',
    violates: ['L5'],
    plan: 'locks',
    description: 'A lock queue entry is written without its lease, and outlives its dead owner',
    inject: (seams) => {
      seams.replace(KvStore, 'put', (put) => {
        return function (key, value, { lease, ...options } = {}) {
          return put.call(this, key, value, lease === undefined || isQueueEntry(key) ? options : { ...options, lease })
        }
      })
    },
  },
  {
    name: 'waiter-watches-nobody',
    violates: ['L5'],
    plan: 'locks',
    description: 'A waiter watches the wrong key, and never learns that the lock is free',
    inject: (seams) => {
      seams.replace(KvStore, 'watch', (watch) => {
        return function (options) {
          if (isQueueEntry(options?.prefix)) return watch.call(this, { ...options, prefix: `${options.prefix}?` })
          return watch.call(this, isQueueEntry(options?.key) ? { ...options, key: `${options.key}?` } : options)
        }
      })
    },
  },
  {
    name: 'held-whatever-the-session',
    violates: ['L1'],
    plan: 'lostSessions',
    description: 'A handle reports that it holds the lock even after its session has expired',
    inject: (seams) => {
      const released = new WeakSet<HeldLock>()
      seams.replace(HeldLock, 'release', (release) => {
        return function () {
          released.add(this)
          return release.call(this)
        }
      })
      seams.replaceGetter(HeldLock, 'held', (handle) => !released.has(handle))
    },
  },
  {
    name: 'permit-with-token-of-door',
    violates: ['L1'],
    plan: 'locks',
    description: 'A permit gets the token of the queue entry with which its holder waited',
    inject: (seams) => {
      const revisions = new Map<string, number>()
      seams.replace(Session, 'addEntry', (addEntry) => {
        return async function (key, value) {
          const written = await addEntry.call(this, key, value)
          revisions.set(key, written.revision)
          return written
        }
      })
      seams.replace(Session, 'replaceEntry', (replaceEntry) => {
        return async function (from, to, value) {
          const revision = await replaceEntry.call(this, from, to, value)
          return revision && revisions.get(from)!
        }
      })
    },
  },
  {
    name: 'release-takes-the-next-one-too',
    violates: ['L1'],
    plan: 'locks',
    description: 'A release also deletes the queue entry of the next waiter',
    inject: (seams) => {
      seams.replace(KvStore, 'delete', (remove) => {
        return async function (key, options) {
          const removed = await remove.call(this, key, options)
          if (!isQueueEntry(key)) return removed
          let next: KeyValue | undefined
          for await (const entry of this.scan({ prefix: key.slice(0, key.lastIndexOf('/') + 1) }))
            if (next === undefined || entry.revision < next.revision) next = entry
          if (next !== undefined) await remove.call(this, next.key, options)
          return removed
        }
      })
    },
  },
  {
    name: 'place-kept-by-who-gave-up',
    violates: ['L5'],
    plan: 'locks',
    description: 'A waiter that gives up leaves its queue entry behind, with a live lease',
    inject: (seams) => {
      const held = new Set<string>()
      seams.replace(HeldLock, 'release', (release) => {
        return function () {
          held.add(this.key)
          return release.call(this)
        }
      })
      seams.replace(Session, 'removeEntry', (removeEntry) => {
        return async function (key) {
          return held.has(key) && removeEntry.call(this, key)
        }
      })
    },
  },
]
