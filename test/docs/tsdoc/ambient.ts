/**
 * The variables and files that an example may use without creating them. Keep the list short: a reader of the
 * reference must be able to guess what each of them is.
 *
 * Invariant: no two examples share a store or a directory, so an example may write, remove or close anything. The only
 * exception is the node of the examples that call `store.mapReduce`, because starting a task process is expensive.
 */
import { createWriteStream, mkdirSync, writeFileSync } from 'node:fs'
import { resolve } from 'node:path'
import { type LocalStore, type Node, openLocal, openNode, type Transaction, toKv } from 'quorate'
import { fromItems, openOutput } from 'quorate/mapreduce'
import { Queue } from 'quorate/queue'
import { History, recordHistory, SimulatedRuntime } from 'quorate/testing'
import { MemoryNetwork } from 'quorate/transport/memory'

export interface User {
  name: string
  email: string
  city: string
  age: number
}

const ada: User = { name: 'Ada', email: 'ada@example.org', city: 'London', age: 36 }
const bob: User = { name: 'Bob', email: 'bob@example.org', city: 'Paris', age: 17 }
const text = 'the whale and the sea\n'

const factories = {
  /**
   * The member `a` of an empty cluster. If the example names `'b'`, `'c'` or `'d'`, those are members too. An example
   * that calls `store.backup` or `store.restore`, which a member lacks, gets an empty local store.
   */
  store: (ambient: Ambient) =>
    (ambient.needsLocalStore ? ambient.openStore('.store') : ambient.openNode()) as Promise<
      Node & Pick<LocalStore, 'backup' | 'restore'>
    >,
  /** A store with the keys `greeting`, `users/ada`, `users/bob`, `carts/ada/book` and `accounts/ada`. */
  async kv(ambient: Ambient) {
    const { kv } = await ambient.openStore('.kv')
    const entries = { greeting: 'hello', 'carts/ada/book': '1', 'accounts/ada': '100' }
    const users = { 'users/ada': JSON.stringify(ada), 'users/bob': JSON.stringify(bob) }
    await Promise.all(Object.entries({ ...entries, ...users }).map(([key, value]) => kv.put(key, value)))
    return kv
  },
  /** The locks of `kv`. */
  locks: async (ambient: Ambient) => (await ambient.openStore('.kv')).locks,
  /** A view of the users in `kv`, with the indexes `email` and `city`. */
  async users(ambient: Ambient) {
    const kv: LocalStore['kv'] = await ambient.get('kv')
    const users = kv
      .view<User>('users/')
      .withUniqueIndex('email', (user) => user.email)
      .withIndex('city', (user) => user.city)
    await users.buildIndexes()
    return users
  },
  /** A queue in `kv` that has one waiting job. */
  async mails(ambient: Ambient) {
    const mails = new Queue<{ to: string }>((await ambient.openStore('.kv')).kv, 'mails')
    await mails.add({ to: ada.email })
    return mails
  },
  /** The output of a word count. */
  async counts(ambient: Ambient) {
    const store = await ambient.openStore('.kv')
    const output = toKv({ prefix: 'counts/' })
    await store.mapReduce({ job: 'word-count', input: fromItems([text]), output, engine: 'inline' }).result()
    return openOutput<number>(store.kv, 'counts/')
  },
  network: async () => new MemoryNetwork(),
  runtime: async () => new SimulatedRuntime({ seed: 1 }),
  /** A history with one write. */
  async history(ambient: Ambient) {
    const history = new History()
    await recordHistory((await ambient.openStore('.kv')).kv, history, 'client-1').put('k', 'v')
    return history
  },
}

export type Variables = { [Name in keyof typeof factories]: Awaited<ReturnType<(typeof factories)[Name]>> } & {
  /** A transaction of `kv`, which commits after the example. */
  tx: Transaction
  /** Aborts once the example has printed something, which ends an example that would run forever. */
  signal: AbortSignal
}
export type Variable = keyof Variables
export const variableNames = [...Object.keys(factories), 'tx', 'signal'] as readonly Variable[]

/** Creates the file or directory that an example names in quotes. */
const files: Record<string, (ambient: Ambient, path: string) => Promise<unknown>> = {
  async './backup'(ambient, path) {
    const store = await ambient.openStore('.backed-up')
    await store.kv.put('greeting', 'hello')
    await store.backup(createWriteStream(path))
  },
  async './archive'(_ambient, to) {
    await using store = await openLocal({ location: '.archived', archive: { to } })
    await store.kv.put('greeting', 'hello')
  },
  async './local-data'(ambient, path) {
    const store = await ambient.openStore(path)
    await store.kv.put('greeting', 'hello')
    await store.close()
  },
  async './node-data'(_ambient, location) {
    const transport = new MemoryNetwork().transport('a')
    const node = await openNode({ id: 'a', location, transport, bootstrap: true })
    await node.kv.put('greeting', 'hello')
    await node.close()
  },
  async texts(_ambient, path) {
    mkdirSync(path)
    writeFileSync(`${path}/whale.txt`, text)
  },
  'sales.csv': async (_ambient, path) => writeFileSync(path, 'country,amount,year\nDE,10,2025\nFR,5,2024\n'),
}

let jobAmbient: Ambient | undefined

/** Closes what examples share. Call it after the last example. */
export async function closeShared(): Promise<void> {
  await jobAmbient?.close()
}

/** The surroundings of one example, in the current directory. */
export class Ambient {
  readonly #code: string
  readonly #values = new Map<string, Promise<unknown>>()
  readonly #resources: { close(): Promise<void> }[] = []
  readonly #controller = new AbortController()

  constructor(code: string) {
    this.#code = code
  }

  /** Creates the example's files, and runs it with its variables as globals. */
  async provide(names: readonly Variable[], runExample: () => Promise<unknown>): Promise<void> {
    const { signal } = this.#controller
    const globals = globalThis as Record<string, unknown>
    for (const name of variableNames) delete globals[name]
    for (const [path, create] of Object.entries(files)) if (this.#code.includes(`'${path}'`)) await create(this, path)
    for (const name of names) if (name !== 'tx') globals[name] = name === 'signal' ? signal : await this.get(name)
    const run = (tx?: Transaction) => {
      globals['tx'] = tx
      return runExample().catch((error) => {
        if (!signal.aborted || error !== signal.reason) throw error
      })
    }
    if (names.includes('tx'))
      await (await this.get<LocalStore['kv']>('kv')).transaction(async (tx) => void (await run(tx)))
    else await run()
  }

  get needsLocalStore(): boolean {
    return /\bstore\.(?:backup|restore)\(/.test(this.#code)
  }

  abortSignal(): void {
    this.#controller.abort()
  }

  get<Value>(name: keyof typeof factories): Promise<Value> {
    return this.#once<unknown>(name, () => factories[name](this)) as Promise<Value>
  }

  openStore(path: string): Promise<LocalStore> {
    return this.#once(path, async () => this.own(await openLocal({ location: resolve(path), workers: 1 })))
  }

  async openNode(): Promise<Node> {
    if (this.#code.includes('.mapReduce(')) {
      jobAmbient ??= new Ambient('')
      return jobAmbient.get('store')
    }
    const network = new MemoryNetwork()
    const open = async (id: string, options: object) => {
      const transport = network.transport(id)
      return this.own(await openNode({ id, location: resolve(`.${id}`), transport, workers: 1, ...options }))
    }
    const nodes = (/'[bcd]'/.test(this.#code) ? ['a', 'b', 'c'] : ['a']).map((id) => ({ id, address: id }))
    const members = await Promise.all(nodes.map(({ id }) => open(id, { bootstrap: { nodes } })))
    await Promise.all(members.map((member) => member.ready()))
    if (this.#code.includes("'d'")) await (await open('d', { seeds: ['a'] })).ready()
    return members[0]!
  }

  own<Resource extends { close(): Promise<void> }>(resource: Resource): Resource {
    this.#resources.push(resource)
    return resource
  }

  async close(): Promise<void> {
    // A removed node waits until the others no longer need it, so it must be closed while they run.
    const isNodeC = (resource: object): number => Number('id' in resource && resource.id === 'c')
    for (const resource of this.#resources.reverse().sort((a, b) => isNodeC(b) - isNodeC(a))) await resource.close()
  }

  #once<Value>(key: string, create: () => Promise<Value>): Promise<Value> {
    if (!this.#values.has(key)) this.#values.set(key, create())
    return this.#values.get(key) as Promise<Value>
  }
}
