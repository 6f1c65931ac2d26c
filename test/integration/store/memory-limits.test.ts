/** Tests that a limit refuses a call before the call has taken the memory that the limit is there to protect. */
import { fileURLToPath } from 'node:url'
import { expect } from 'chai'
import { maxHeldBytes } from '../../../src/base/store-work.js'
import type { Store } from '../../../src/index.js'
import { QuorateLevel } from '../../../src/level/index.js'
import { Queue } from '../../../src/queue/index.js'
import { useLocalStore } from '../../plugins/support/local-store.js'
import { endOf, spawnChild } from '../../support/child.js'
import { failureOf } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'

const bytes = Buffer.alloc(1_000_000, 1)
const text = 'x'.repeat(1_000_000)
const keys = Array.from({ length: 400 }, (_, at) => `{shop}/${at}`)
const puts = <Value>(value: Value) => keys.map((put) => ({ put, value }))
const indexed = (kv: Store) => kv.view<string>('indexed/').withIndex('length', ({ length }) => length)

describe('the limits', () => {
  const local = useLocalStore()

  const oversized: Record<string, [string, (kv: Store) => Promise<unknown>]> = {
    'a value': ['VALUE_TOO_LARGE', (kv) => kv.put('key', Buffer.alloc(400_000_000))],
    'a key': ['KEY_TOO_LARGE', (kv) => kv.get(Buffer.alloc(400_000_000))],
    'the value of getOrPut': ['VALUE_TOO_LARGE', (kv) => kv.getOrPut('key', Buffer.alloc(400_000_000))],
    'a batch': ['BATCH_TOO_LARGE', (kv) => kv.batch(puts(bytes))],
    'the conditions of a txn': ['BATCH_TOO_LARGE', (kv) => kv.txn({ if: keys.map((key) => ({ key, value: bytes })) })],
    'the branch of a txn': ['BATCH_TOO_LARGE', (kv) => kv.txn({ else: puts(bytes) })],
    'the batch of a view': ['BATCH_TOO_LARGE', (kv) => kv.view('view/').batch(puts(text))],
    updateMany: ['BATCH_TOO_LARGE', (kv) => kv.updateMany(keys, () => keys.map(() => bytes))],
    'updateMany of a view': ['BATCH_TOO_LARGE', (kv) => indexed(kv).updateMany(keys, () => keys.map(() => text))],
    'a level batch': [
      'LEVEL_NOT_SUPPORTED',
      (kv) =>
        new QuorateLevel<string, Buffer>(kv, { valueEncoding: 'buffer', crossShardBatch: 'atomic' }).batch(
          keys.map((key) => ({ type: 'put', key, value: bytes })),
        ),
    ],
    'the number of keys of getMany': ['TOO_MANY_OPERATIONS', (kv) => kv.getMany(Array(1_000_000).fill('key'))],
    'the keys of getMany': ['BATCH_TOO_LARGE', (kv) => kv.getMany(Array(100_000).fill('k'.repeat(4096)))],
    'getMany in a transaction': [
      'TOO_MANY_OPERATIONS',
      (kv) => kv.transaction((tx) => tx.getMany(Array.from({ length: 200_000 }, (_, at) => `${at}`))),
    ],
  }
  for (const [name, [code, call]] of Object.entries(oversized))
    it(`refuse ${name} without copying it all`, async () => {
      const before = process.resourceUsage().maxRSS
      expect(await failureOf(call(local.kv))).to.include({ code })
      expect((process.resourceUsage().maxRSS - before) / 1024, 'added MiB').to.be.below(150)
    })

  /** Each returns a function that starts a call with a value of 1 MB, or 200 KB for a job. */
  const bursts: Record<string, (kv: Store, signal: AbortSignal) => (at: number) => Promise<unknown>> = {
    transactions: (kv, signal) => (at) => kv.transaction((tx) => tx.put(`${at}`, bytes), { signal }),
    getOrPut: (kv, signal) => (at) => kv.getOrPut(`${at}`, bytes, { signal }),
    'puts with a new lease': (kv, signal) => {
      const lease = kv.lease({ ttlMs: 60_000 })
      return (at) => kv.put(`${at}`, bytes, { lease, signal })
    },
    'indexed puts': (kv, signal) => (at) => indexed(kv).put(`${at}`, text, { signal }),
    'new jobs': (kv, signal) => {
      const queue = new Queue(kv, 'burst')
      return () => queue.add(text.slice(0, 200_000), { signal })
    },
  }
  for (const [name, prepare] of Object.entries(bursts))
    it(`count the values of waiting ${name}, until the calls have ended`, async () => {
      const stop = new AbortController()
      const start = prepare(local.kv, stop.signal)
      const length = Math.ceil(maxHeldBytes / (name === 'new jobs' ? 200_000 : bytes.length)) + 1
      const calls = Array.from({ length }, (_, at) => start(at).catch((error) => error))
      const refusal = await calls.at(-1)
      stop.abort()
      await Promise.all(calls)
      expect(refusal).to.include({ code: 'OVERLOADED' })
      expect((refusal as Error).message).to.include(`${maxHeldBytes} bytes`)
      await prepare(local.kv, new AbortController().signal)(0)
    })

  for (const kind of ['locks', 'transactions', 'indexed puts', 'new jobs', 'results', 'updates'])
    it(`refuse a burst of ${kind} while half of a heap of 512 MB is free`, async function () {
      this.timeout(120_000)
      const program = fileURLToPath(new URL('burst-program.js', import.meta.url))
      await withTempDirectory(async (directory) => {
        const { code, out, error } = await endOf(
          spawnChild(process.execPath, ['--expose-gc', '--max-old-space-size=512', program, directory, kind]),
        )
        expect(code, error).to.equal(0)
        const { isRefused, heapBytes } = JSON.parse(out)
        expect(isRefused).to.equal(true)
        expect(heapBytes).to.be.below(256 * 2 ** 20)
      })
    })
})
