/**
 * The sources of the application that setups.test.ts compiles, bundles and tests. They are valid both as strict
 * TypeScript and as JavaScript, and use nothing that only ES modules or only CommonJS have.
 */

export const job = `
  import { defineJob } from 'quorate/mapreduce'
  export default defineJob({
    name: 'lines',
    map: ({ text }, { emit }) => emit(text, 1),
    reduce: (_line, counts) => [...counts].length,
  })`

const scenarios = `
  import { createWriteStream, mkdtempSync } from 'node:fs'
  import { pathToFileURL } from 'node:url'
  import { ConditionFailedError, fromItems, openLocal, openNode, RefusedError, toArray } from 'quorate'
  import { Queue } from 'quorate/queue'
  import { openMemory } from 'quorate/testing'
  import { tcp } from 'quorate/transport/tcp'

  const requestTimeoutMs = 120_000

  async function useLocal() {
    const location = mkdtempSync('data-')
    let store = await openLocal({ location, requestTimeoutMs, shards: undefined })
    await store.kv.put('bytes', new Uint8Array([1, 2]))
    await store.kv.transaction(async (tx) => void tx.put('text', await Promise.resolve('a')))
    await store.close()
    // After reopening, the bytes come from the native addon.
    store = await openLocal({ location, requestTimeoutMs })
    const values = []
    for await (const { value } of store.kv.scan()) values.push(value instanceof Uint8Array && [...value])
    await store.backup(createWriteStream(location + '.backup'))
    const refusal = await openLocal({ location }).catch((error) => error instanceof RefusedError && error.code)
    await store.close()
    return { values, refusal }
  }

  async function useNode() {
    const node = await openNode({
      location: mkdtempSync('data-'),
      transport: tcp({ listen: '127.0.0.1:0' }),
      bootstrap: true,
      requestTimeoutMs,
      workers: 1,
      jobs: { lines: pathToFileURL(String(process.env.JOB)) },
    })
    try {
      const users = node.kv.view('users/')
      await node.lock('users').run(() => users.put('ada', { born: 1815 }))
      const conflict = await users.put('ada', {}, { ifVersion: 0 }).catch((error) => error instanceof ConditionFailedError && error.code)
      const params = { since: new Date(0), salt: new Uint8Array(1), names: [{}] }
      const job = node.mapReduce({ job: 'lines', params, input: fromItems(['a', 'a']), output: toArray(), reducers: 1 })
      const { pairs } = (await job.result()).output
      return { thread: node.status().thread, user: (await users.get('ada'))?.value, conflict, pairs }
    } finally {
      await node.close()
    }
  }

  async function useMemory() {
    const store = await openMemory()
    const queue = new Queue(store.kv, 'mails')
    let handled = 0
    const worker = queue.work(async () => void handled++)
    await queue.add({ to: 'ada' }, { delayMs: 30_000 })
    await store.kv.put('session', 'ada', { ttlMs: 60_000 })
    await store.advance(60_000)
    const isExpired = (await store.kv.get('session')) === undefined
    await worker.close()
    await store.close()
    return { handled, isExpired }
  }`

export const expected = {
  local: { values: [[1, 2], [97]], refusal: 'FOLDER_IN_USE' },
  node: { thread: true, user: { born: 1815 }, conflict: 'CONDITION_FAILED', pairs: [['a', 2]] },
  memory: { handled: 1, isExpired: true },
}

/** Prints the JSON of `expected`, with the code and message of an error in place of a scenario that fails. */
export const application = `${scenarios}
  async function main() {
    const results = []
    for (const [name, use] of Object.entries({ local: useLocal, node: useNode, memory: useMemory }))
      results.push([name, await use().catch((error) => error.code + ': ' + error.message)])
    console.log(JSON.stringify(Object.fromEntries(results)))
  }
  main()`

/** Three tests, given the module of a runner and the name of its object that fakes timers. */
export const testsFor = (module: string, mocks: string): string => `
  import { expect, test, ${mocks} as mocks } from '${module}'
  ${scenarios}
  const expected = ${JSON.stringify(expected)}
  test('openLocal', async () => expect(await useLocal()).toEqual(expected.local), 2 * requestTimeoutMs)
  test('openNode', async () => expect(await useNode()).toEqual(expected.node), 2 * requestTimeoutMs)
  test('openMemory', async () => {
    mocks.useFakeTimers()
    expect(await useMemory()).toEqual(expected.memory)
    await expect(openMemory({ shards: 0 })).rejects.toThrow('shards')
    mocks.useRealTimers()
  }, 2 * requestTimeoutMs)`
