/** The real objects on which the tests of options call every public method. */
import { mkdir, mkdtemp, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fromItems, type LocalOptions, openLocal, openNode, openOutput, toKv } from '../../../src/index.js'
import { QuorateLevel } from '../../../src/level/index.js'
import { Queue } from '../../../src/queue/index.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'

export type Fixture = Awaited<ReturnType<typeof openFixture>>

export const countValues = (value: unknown) => [String(value), { values: 1 }] as const

async function openFixture(local: Partial<LocalOptions>) {
  const root = await mkdtemp(join(tmpdir(), 'quorate-test-'))
  const store = await openLocal({ location: join(root, 'store'), workers: 0, ...local })
  const network = new MemoryNetwork()
  const node = await openNode({
    location: join(root, 'node'),
    id: 'a',
    transport: network.transport('a'),
    workers: 0,
    bootstrap: { groups: 1 },
  })
  const { kv } = store
  const view = kv.view<unknown>('{view}/')
  const parts = kv.view<unknown>('{parts}/').withKeyParts<[string]>()
  const indexed = kv.view<unknown>('{indexed}/').withUniqueIndex('value', (value) => JSON.stringify(value))
  const db = new QuorateLevel(kv)
  for (const key of ['r1', 'r2', 'r3']) await Promise.all([kv.put(key, key), view.put(key, key), db.put(key, key)])
  for (const key of ['r1', 'r2', 'r3']) await Promise.all([parts.put([key], key), indexed.put(key, key)])
  const job = { job: 'word-count', engine: 'inline', input: fromItems(['a b b c c c']) } as const
  const finishedJob = store.mapReduce({ ...job, output: toKv({ prefix: 'counts/' }) })
  await finishedJob.result()
  const output = await openOutput<number>(kv, 'counts/')
  const handle = await store.locks.acquire('{held}')
  await writeFile(join(root, 'no backup'), 'text')
  // Relative paths among the odd arguments land here too.
  const scratch = join(root, 'scratch')
  await mkdir(scratch)
  const previousDirectory = process.cwd()
  process.chdir(scratch)
  await node.ready()
  const close = async () => {
    process.chdir(previousDirectory)
    await db.close()
    await Promise.all([store.close(), node.close()])
    await rm(root, { recursive: true, force: true })
  }
  const openTotals = () => store.totals(parts, 'values', countValues)
  let totals: ReturnType<typeof openTotals> | undefined
  const queue = new Queue(kv, 'queue')
  return {
    root,
    scratch,
    store,
    kv,
    locks: store.locks,
    view,
    parts,
    indexed,
    /** They are declared at their first use, because their maintainer works in the background. */
    totals: () => (totals ??= openTotals()),
    db,
    queue,
    output,
    finishedJob,
    handle,
    network,
    node,
    close,
  }
}

/** Opens a fixture before the tests of the current suite, and closes it after them. */
export function useFixture(local: Partial<LocalOptions> = {}): () => Fixture {
  let fixture: Fixture
  before(async () => {
    fixture = await openFixture(local)
  })
  after(() => fixture.close())
  return () => fixture
}

export async function failureOf(run: () => unknown): Promise<Error | undefined> {
  try {
    await run()
    return undefined
  } catch (error) {
    return error as Error
  }
}

export async function collect<Item>(items: AsyncIterable<Item>): Promise<Item[]> {
  const all: Item[] = []
  for await (const item of items) all.push(item)
  return all
}
