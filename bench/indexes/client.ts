/** The client side of the index benchmark: the same records in a plain view, and in one with two indexes. */
import type { Store } from '../../src/index.js'
import { type CellTimes, measureCalls } from '../load.js'

export const callNames = [
  'get',
  'two gets',
  'lookup',
  'put',
  'get and put',
  'indexed put',
  'indexed put, new address',
] as const
/** Only the benchmark of processor time makes the further calls. */
export type IndexCallName =
  (typeof callNames)[number] | 'indexed put, new city' | `${'view' | 'index'} ${'count' | 'scan'}`
export const taskNames = ['clear', 'build', 'indexed clear', 'indexed destroy'] as const

const records = 20_000
const pick = () => Math.floor(Math.random() * records)
const userOf = (id: number) => ({ email: `user${id}@example.org`, city: `city ${id % 100}`, name: 'x'.repeat(50) })

function expectAll(found: number): void {
  if (found !== records) throw new Error(`A read found ${found} records, expected ${records}`)
}

async function scanAll(entries: AsyncIterable<unknown>): Promise<void> {
  let found = 0
  for await (const _ of entries) found++
  expectAll(found)
}

export function indexHandlers(kv: Store) {
  const plainOf = (prefix: string) => kv.view<ReturnType<typeof userOf>>(prefix)
  const indexedOf = (prefix: string) =>
    plainOf(prefix)
      .withUniqueIndex('email', ({ email }) => email)
      .withIndex('city', ({ city }) => city)
  const [plain, users, movers] = [plainOf('plain/'), indexedOf('users/'), indexedOf('movers/')]
  const fill = (prefix: string) =>
    Promise.all(Array.from({ length: records }, (_, id) => plainOf(prefix).put(`${id}`, userOf(id))))
  let lastId = records
  const calls = {
    get: () => plain.get(`${pick()}`),
    'two gets': () => plain.get(`${pick()}`).then(() => plain.get(`${pick()}`)),
    lookup: () => users.indexes.email.get(userOf(pick()).email),
    put: (id = pick()) => plain.put(`${id}`, userOf(id)),
    'get and put': (id = pick()) => plain.get(`${id}`).then(() => plain.put(`${id}`, userOf(id))),
    'indexed put': (id = pick()) => users.put(`${id}`, userOf(id)),
    'indexed put, new address': () => movers.put(`${pick()}`, userOf(++lastId)),
    'indexed put, new city': (id = pick()) => users.put(`${id}`, { ...userOf(id), city: userOf(pick()).city }),
    'view count': async () => expectAll(await users.count()),
    'index count': async () => expectAll(await users.indexes.city.count()),
    'view scan': () => scanAll(users.scan()),
    'index scan': () => scanAll(users.indexes.city.scan()),
  }
  return {
    'index-load': async () => {
      for (const { prefix } of [plain, users, movers]) await fill(prefix)
      for (const view of [users, movers]) await view.buildIndexes()
    },
    'index-calls': (cell: CellTimes & { name: IndexCallName }) => measureCalls(() => calls[cell.name](), cell),
    /** Resolves to the keys per second. */
    'index-task': async ({ name }: { name: (typeof taskNames)[number] }) => {
      const view = indexedOf(`task ${++lastId}/`)
      await fill(view.prefix)
      if (name.startsWith('indexed')) await view.buildIndexes()
      const startMs = performance.now()
      await (name === 'build' ? view.buildIndexes() : name === 'indexed clear' ? view.clear() : view.destroy())
      return (1000 * records) / (performance.now() - startMs)
    },
  }
}
