/**
 * `node dist/bench/queue/groups.js [backlog] [groups]`: how job groups affect each other on three nodes. It measures
 * the time until a job starts beside another group's backlog, and the processor time of a worker whose groups all wait
 * for a retry. See bench/queues.md for the results.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { openNode, type Store } from 'quorate'
import { Queue, RetryLater } from 'quorate/queue'
import { tcp } from 'quorate/transport/tcp'
import { freeAddresses, Workspace } from '../../scripts/workspace.js'
import { median } from '../report.js'
import { forkLoad, until, untilElected } from '../systems.js'

const [backlog = 1_000_000, groups = 100_000] = process.argv.slice(2).map(Number)
const [probes, callers, idleMs] = [200, 512, 20_000]

async function addAll(count: number, add: (job: number) => Promise<unknown>): Promise<void> {
  let next = 0
  const caller = async () => {
    while (next < count) await add(next++)
  }
  await Promise.all(Array.from({ length: callers }, caller))
}

async function measureStarts(queue: Queue<number>): Promise<string> {
  let onStart = () => {}
  await using _worker = queue.work(({ group }) => group === 'large' || onStart(), { concurrency: 8 })
  const delaysMs: number[] = []
  for (let probe = 0; probe < probes; probe++) {
    const started = Promise.withResolvers<void>()
    onStart = started.resolve
    const startMs = performance.now()
    await Promise.all([queue.add(probe, { group: `small-${probe}` }), started.promise])
    delaysMs.push(performance.now() - startMs)
    await sleep(20)
  }
  return `median ${median(delaysMs).toFixed(1)} ms, at most ${Math.max(...delaysMs).toFixed(1)} ms`
}

async function measureBacklog(kv: Store): Promise<void> {
  const queue = new Queue<number>(kv, 'busy', { maxJobs: backlog })
  console.log(`From add to start, alone: ${await measureStarts(queue)}`)
  const startMs = performance.now()
  await addAll(backlog, (job) => queue.add(job, { group: 'large' }))
  const rate = Math.round((backlog * 1000) / (performance.now() - startMs))
  console.log(`From add to start, beside ${backlog} jobs that were added at ${rate}/s: ${await measureStarts(queue)}`)
}

async function measureIdle(kv: Store, count: number): Promise<void> {
  const queue = new Queue<number>(kv, `deferred-${count}`)
  await addAll(count, (job) => queue.add(job, { group: `tenant-${job}` }))
  let started = 0
  const defer = () => Promise.reject(new RetryLater({ delayMs: 86_400_000 + started++ }))
  await using _worker = queue.work(defer, { concurrency: 64 })
  await until('the deferrals', async () => started === count || undefined, 600_000)
  await sleep(idleMs)
  const before = process.cpuUsage()
  await sleep(idleMs)
  const { user, system } = process.cpuUsage(before)
  console.log(
    `An idle worker beside ${count} groups: ${((user + system) / idleMs).toFixed(1)} ms of CPU time each second`,
  )
}

const workspace = new Workspace('quorate-groups')
try {
  const seeds = await freeAddresses(3)
  const nodes = seeds.map((address, at) => ({ id: `n${at}`, address }))
  const startNode = ({ id }: { readonly id: string }) =>
    forkLoad(workspace, id, { system: 'quorate-node', id, location: `${workspace.directory}/${id}`, nodes })
  await untilElected(await Promise.all(nodes.map(startNode)))
  await using client = await openNode({ role: 'client', transport: tcp(), seeds })
  for (const count of [0, groups]) await measureIdle(client.kv, count)
  await measureBacklog(client.kv)
} finally {
  await workspace.close()
}
