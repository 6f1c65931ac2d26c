/**
 * `node dist/bench/view-rebuild.js [checkout]`: rebuilds a view of 50,000 totals, of which 1 % have changed, in a local
 * store. With the directory of another built checkout, the two builds take turns. See bench/jobs.md for the results.
 *
 * Invariant: each build has a process of its own, so that neither pays for the other's garbage or background work.
 */
import assert from 'node:assert/strict'
import { type ChildProcess, fork } from 'node:child_process'
import { once } from 'node:events'
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import { Workspace } from '../scripts/workspace.js'
import { cpuSecondsWithChildren } from './job-costs.js'
import { reportNode } from './versions.js'

const customers = 50_000
const changed = customers / 100
const rounds = 7

interface Cost {
  readonly cpuSeconds: number
  readonly writtenKeys: number
}

/** The job imports the build that runs it, so it cannot be a module of this one. */
const jobModule = (build: string) => `import { defineJob } from '${new URL('mapreduce/index.js', build)}'
export default defineJob({
  name: 'totals',
  map: ({ value }, { emit }) => emit(value.customer, value.total),
  reduce: (_customer, totals) => [...totals].reduce((sum, total) => sum + total),
})
`

/** Fills a store, and then answers each message with the cost of one rebuild. `build` is the URL of `dist/src/`. */
async function serve(build: string, directory: string): Promise<void> {
  const { fromKv, openLocal, toKv }: typeof import('quorate') = await import(`${build}index.js`)
  const module = `${directory}.mjs`
  await writeFile(module, jobModule(build))
  const store = await openLocal({ location: directory, jobs: { totals: pathToFileURL(module) } })
  const [orders, totals] = [store.kv.view('orders/'), store.kv.view<number>('totals/')]
  const putOrders = (first: number, count: number, total: number) =>
    Promise.all(
      Array.from({ length: count }, (_, at) => `customer-${first + at}`).map((customer) =>
        orders.put(customer, { customer, total }),
      ),
    )
  const rebuild = () =>
    store.mapReduce({ job: 'totals', input: fromKv(orders), output: toKv(totals, { mode: 'replace' }) }).result()
  const countWrites = async () => (await Array.fromAsync(totals.scan())).reduce((sum, { version }) => sum + version, 0)

  for (let first = 0; first < customers; first += changed) await putOrders(first, changed, 0)
  await rebuild()
  const costs: Cost[] = []
  for (let round = 1; round <= rounds; round++) {
    await putOrders(round * changed, changed, round)
    const writesBefore = await countWrites()
    const turn = once(process, 'message')
    process.send!('ready')
    await turn
    const startSeconds = cpuSecondsWithChildren()
    await rebuild()
    const cpuSeconds = cpuSecondsWithChildren() - startSeconds
    assert.equal((await totals.get(`customer-${round * changed}`))?.value, round)
    costs.push({ cpuSeconds, writtenKeys: (await countWrites()) - writesBefore })
  }
  await store.close()
  process.send!(costs)
}

async function compare(checkout: string | undefined): Promise<void> {
  const builds = new Map([['current', new URL('../src/', import.meta.url)]])
  if (checkout !== undefined) builds.set(checkout, pathToFileURL(join(checkout, 'dist/src/')))
  reportNode()
  const workspace = new Workspace('quorate-view-rebuild')
  const servers: { name: string; child: ChildProcess }[] = []
  try {
    for (const [name, build] of builds) {
      const args = [build.href, join(workspace.directory, `store-${servers.length}`)]
      const child = fork(fileURLToPath(import.meta.url), args)
      servers.push({ name, child })
      await once(child, 'message')
    }
    for (let round = 1; round <= rounds; round++)
      for (const { name, child } of servers) {
        child.send('rebuild')
        const [reply] = await once(child, 'message')
        if (round === rounds) report(name, reply)
      }
  } finally {
    for (const { child } of servers) child.kill()
    await workspace.close()
  }
}

function report(name: string, costs: Cost[]): void {
  const { cpuSeconds, writtenKeys } = costs.sort((left, right) => left.cpuSeconds - right.cpuSeconds)[rounds >> 1]!
  console.log(`${name}: ${cpuSeconds.toFixed(2)} s of CPU, ${writtenKeys} keys written`)
}

await (process.send === undefined ? compare(process.argv[2]) : serve(process.argv[2]!, process.argv[3]!))
