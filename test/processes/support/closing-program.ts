/** An application with one member or local store. It runs the commands that arrive over IPC, and sends their outcomes. */
import { randomBytes } from 'node:crypto'
import { readFile } from 'node:fs/promises'
import { setImmediate } from 'node:timers/promises'
import { fromItems, type LocalStore, type Node, openLocal, openNode, toArray } from 'quorate'
import { tcp } from 'quorate/transport/tcp'

export type StoreKind = 'member with a thread' | 'member without a thread' | 'local store'
export type Command = keyof typeof commands

const [kind, location, listen] = process.argv.slice(2) as [StoreKind, string, string]
const thread = kind === 'member with a thread'
const patient = { timeoutMs: 60_000 }
let store: Node | LocalStore
let pending: Promise<unknown>

const others: LocalStore[] = []

const commands = {
  open: async () => {
    store = await (kind === 'local store'
      ? openLocal({ location })
      : openNode({ id: 'a', location, thread, transport: tcp({ listen }), bootstrap: true }))
  },
  put: async () => void (await store.kv.put('acknowledged', 'value', patient)),
  get: async () => `version ${(await store.kv.get('acknowledged', patient))?.version}`,
  putLarge: async () => void (await store.kv.put(randomBytes(8).toString('hex'), randomBytes(500_000), patient)),
  startPut: () => {
    pending = store.kv.put('pending', 'value', patient).catch(() => {})
  },
  startGet: () => {
    pending = store.kv.get('acknowledged', patient).catch(() => {})
  },
  awaitPending: async () => void (await pending),
  runJob: async () =>
    void (await store
      .mapReduce({ job: 'word-count', input: fromItems(['a']), output: toArray(), reducers: 1 })
      .result()),
  openOthers: async () => {
    for (const name of 'abcd') others.push(await openLocal({ location: `${location}-${name}` }))
  },
  startOtherPuts: async () => {
    for (const { kv } of others) kv.put('pending', 'value').catch(() => {})
    await setImmediate()
  },
  readFile: async () => void (await readFile(process.argv[1]!)),
  close: () => store.close(),
}

process.on('message', async (command: Command) => {
  try {
    process.send!((await commands[command]()) ?? 'done')
  } catch (error) {
    process.send!((error as { code?: string }).code ?? String(error))
  }
})
