/**
 * `node dist/bench/store-jobs.js [MB]`: compares ways to run a job over the store by CPU time and network traffic. Six
 * nodes with three replicas per group run in this process, on an in-memory network that counts bytes. See
 * bench/jobs.md for the method and results.
 */
import { join } from 'node:path'
import { fromJob, fromKv, type JobOptions, openNode, toArray, toKv } from 'quorate'
import { MemoryNetwork } from 'quorate/transport/memory'
import { Workspace } from '../scripts/workspace.js'
import { SeededRandom } from '../src/testing/seeded-random.js'
import { compareCosts } from './job-costs.js'

const wordsOfRecord = 100
const orders = ['combine', 'none', 'reduce']
const jobs = Object.fromEntries(orders.map((order) => [order, new URL(`./jobs/counted.js?${order}`, import.meta.url)]))
const workspace = new Workspace('quorate-store-jobs')
const network = new MemoryNetwork({ seed: 1 })
const bootstrap = { nodes: [...'abcdef'].map((id) => ({ id, address: id })) }
const nodes = await Promise.all(
  bootstrap.nodes.map(({ id }) =>
    openNode({
      id,
      location: join(workspace.directory, id),
      bootstrap,
      transport: network.transport(id),
      jobs,
      workers: 1,
    }),
  ),
)
const node = nodes[0]!
const input = fromKv({ prefix: 'record/' })
const run = (options: Partial<JobOptions>) =>
  node.mapReduce({ job: 'none', input, params: 1, output: toArray(), ...options }).result()

const variants = new Map<string, () => Promise<unknown>>()
for (const params of [1, wordsOfRecord])
  for (const job of orders) variants.set(`${params} of each record, order needed by ${job}`, () => run({ job, params }))
variants.set('1 of each record, order needed by none, detached', () => run({ detached: true }))
variants.set('two jobs, by fromJob', () => run({ input: fromJob({ job: 'none', input, params: 1 }) }))
variants.set('two jobs, through the store', async () => {
  await run({ output: toKv({ prefix: 'between/', overwrite: true }) })
  await run({ input: fromKv({ prefix: 'between/' }) })
})

try {
  const random = new SeededRandom(1)
  // Each record is 1 KB.
  const record = () => Array.from({ length: wordsOfRecord }, () => `word-${random.integer(1000, 9999)}`).join(' ')
  for (let megabyte = 0; megabyte < Number(process.argv[2] ?? 50); megabyte++)
    await Promise.all(Array.from({ length: 1000 }, (_, at) => node.kv.put(`record/${megabyte}/${at}`, record())))
  await compareCosts(variants, network)
} finally {
  await Promise.all(nodes.map((each) => each.close()))
  await workspace.close()
}
