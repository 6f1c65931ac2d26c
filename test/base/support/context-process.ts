/**
 * Imports and uses the package inside requests, and prints the requests that are still in memory while its background
 * work goes on. A timer, socket or loop that had inherited a request would keep it alive.
 */
import { AsyncLocalStorage } from 'node:async_hooks'
import { join } from 'node:path'
import { setImmediate } from 'node:timers/promises'
import { oldBytes } from '../../support/garbage.js'

const directory = process.argv[2]!
const storage = new AsyncLocalStorage<object>()
const requests = new Map<string, WeakRef<object>>()

function request<Result>(name: string, work: () => Result | Promise<Result>): Promise<Result> {
  const context = {}
  requests.set(name, new WeakRef(context))
  return new Promise(
    (resolve, reject) => void storage.run(context, () => Promise.resolve(work()).then(resolve, reject)),
  )
}

// The module loader keeps the context of an import alive, so this one is checked in a job instead.
const quorate = await storage.run({}, () => import('../../../src/index.js'))
const { Queue } = await import('../../../src/queue/index.js')
const { tcp } = await import('../../../src/transport/tcp.js')

const transport = tcp({ listen: '127.0.0.1:0' })
const member = await request('member', () =>
  quorate.openNode({ id: 'a', location: join(directory, 'a'), transport, bootstrap: true, workers: 1 }),
)
const client = await request('client', () =>
  quorate.openNode({ role: 'client', seeds: [transport.address], transport: tcp() }),
)
const local = await request('local', () => quorate.openLocal({ location: join(directory, 'local'), workers: 1 }))
const inherited: string[] = []
const open: unknown[] = []
for (const [kind, { kv, locks }] of Object.entries({ member, client, local })) {
  const queue = new Queue(kv, kind)
  const uses = {
    put: () => kv.put('key', 'value'),
    lease: () => kv.put('leased', 'value', { lease: kv.lease({ ttlMs: 60_000 }) }),
    transactions: () => Promise.all([1, 2, 3].map(() => kv.transaction((tx) => tx.increment('count')))),
    snapshot: () => kv.snapshot(),
    election: () => locks.election(kind).campaign(),
    async watch() {
      await using first = kv.watch()
      await Promise.all([first.ready, storage.run({}, () => kv.watch().ready)])
    },
    worker: () => queue.work(() => storage.getStore() && inherited.push(`${kind} import`)),
    job: async () => queue.result(await queue.add(1, { id: 'job' })),
  }
  for (const [use, work] of Object.entries(uses)) open.push(await request<unknown>(`${kind} ${use}`, work))
}
await request('status', () => client.clusterStatus())
for (const input of [quorate.fromItems(['a']), quorate.fromKv({ prefix: 'key' })])
  await request(`job on ${input.kind}`, () =>
    member.mapReduce({ job: 'word-count', input, output: quorate.toArray() }).result(),
  )
const dialer = tcp()
await request('transport', () => dialer.open(() => {}))
await request('connection', () => dialer.send(transport.address, new Uint8Array(1)))

// A short step, such as the end of a commit, may still be running for a request.
const alive = () => [...requests].flatMap(([name, context]) => (context.deref() ? [name] : []))
for (let round = 0; round < 10 && alive().length > 0; round++) {
  await Promise.all([member, client, local].map(({ kv }) => kv.put('key', 'value')))
  await setImmediate()
  oldBytes({ collected: true })
}
console.log(JSON.stringify([...inherited, ...alive()]))
for (const each of [client, local, member]) await each.close()
process.exit(0)
