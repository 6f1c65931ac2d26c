/** Tests that map tasks run on the nodes that hold their shards. Each of three full nodes holds a third of the keys. */
import { mkdtemp, readdir, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect } from 'chai'
import { type ArrayResult, fromJob, fromKv, type JobOptions, type Node, openNode, toArray } from '../../../src/index.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'
import type { Origins } from '../../fixtures/jobs/origins.js'
import type { Steering } from '../../fixtures/jobs/steered.js'
import { until } from '../../support/conditions.js'
import { startedTasks, watch } from '../support/cluster.js'

const shards = 9
const ids = ['a', 'b', 'c']
const keys = Array.from({ length: 400 }, (_, at) => `k/${at + 100}`)
const valueBytes = 20_000
const urlOf = (order: string) => new URL(`../../fixtures/jobs/origins.js?${order}`, import.meta.url)

describe('maps over the store, with more nodes than replicas', () => {
  const network = new MemoryNetwork({ seed: 1 })
  let directory: string
  let nodes: Node[]
  let first: Node

  const bootstrap = { nodes: ids.map((id) => ({ id, address: id })), replicas: 1, groups: 3, shards }
  const open = (id: string) => {
    const orders = ['none', 'reduce', 'combine', ...(id === 'a' ? [] : ['elsewhere'])]
    const jobs = Object.fromEntries(orders.map((order) => [`origins-${order}`, urlOf(order)]))
    return openNode({
      id,
      location: join(directory, id),
      bootstrap,
      transport: network.transport(id),
      jobs,
      workers: 1,
    })
  }

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), 'quorate-placement-'))
    nodes = await Promise.all(ids.map(open))
    first = nodes[0]!
    await Promise.all(keys.map((key) => first.kv.put(key, Buffer.alloc(valueBytes))))
  })
  after(async () => {
    await Promise.all(nodes.map((node) => node.close()))
    await rm(directory, { recursive: true })
  })

  async function holders(): Promise<(key: string) => string> {
    const locations = await Promise.all(keys.map((key) => first.cluster.explain(key)))
    return (key) => locations[keys.indexOf(key)]!.leader
  }

  /** Returns the keys in the order in which `reduce` received them, each with the task and node that mapped it. */
  async function run(order: string, options: Partial<JobOptions> = {}, steering: Partial<Steering> = {}) {
    const params = { folder: await mkdtemp(join(directory, 'job-')), ...steering }
    const jobOptions = {
      job: `origins-${order}`,
      input: fromKv({ prefix: 'k/' }),
      params,
      backupAfterMs: 0,
      ...options,
    }
    const job = first.mapReduce({ ...jobOptions, output: toArray<string, Origins>() })
    const { events } = await watch(job)
    const ranOn = new Map(
      events.flatMap((event) => (event.type === 'task-finished' ? [[event.taskId, event.nodeId]] : [])),
    )
    return (await job.result()).output.pairs[0]![1].map(([key, taskId]) => ({ key, taskId, node: ranOn.get(taskId) }))
  }
  const keysOf = (mapped: readonly { key: string }[]) => mapped.map(({ key }) => key)

  it('§3.4: run on the node that has the shard, and reduce gets the values in the order of the keys', async () => {
    const holderOf = await holders()
    const before = network.counters.sentBytes
    // The splits are so small that tasks stop early and return a remainder.
    const mapped = await run('reduce', { splitBytes: 5 * valueBytes })
    expect(network.counters.sentBytes - before, 'bytes between nodes').to.be.below((keys.length * valueBytes) / 8)
    expect(mapped.map(({ key, node }) => [key, node])).to.deep.equal(keys.map((key) => [key, holderOf(key)]))
    expect(keysOf(await run('reduce', { engine: 'inline' }))).to.deep.equal(keys)
  })

  it('run locally with an unordered combine, and match the inline result', async () => {
    const holderOf = await holders()
    const mapped = await run('none')
    expect(mapped.filter(({ key, node }) => node !== holderOf(key))).to.deep.equal([])
    expect(keysOf(mapped).sort()).to.deep.equal(keys)
    expect(keysOf(await run('none', { engine: 'inline' }))).to.deep.equal(keysOf(mapped))
  })

  it('run locally as the first job of a chain', async () => {
    const input = fromJob({ job: 'origins-reduce', input: fromKv({ prefix: 'k/' }), params: { folder: directory } })
    for (const engine of ['threads', 'inline'] as const) {
      const { output } = await first.mapReduce({ job: 'sort', input, engine, output: toArray<string>() }).result()
      expect(output.pairs.map(([line]) => (JSON.parse(line) as Origins).map(([key]) => key))).to.deep.equal([keys])
    }
  })

  it('run locally with an ordered combine, and preserve the order', async () => {
    const holderOf = await holders()
    const mapped = await run('combine')
    expect(mapped.map(({ key, node }) => [key, node])).to.deep.equal(keys.map((key) => [key, holderOf(key)]))
  })

  it('run elsewhere when the node with the shard lacks the job, or has failed at the task', async () => {
    expect(keysOf(await run('elsewhere'))).to.deep.equal(keys)
    expect(keysOf(await run('reduce', {}, { faults: { 'map-0-1': 'throw' } }))).to.deep.equal(keys)
  })

  it('run on idle nodes if the node with the shard stays busy', async () => {
    const holderOf = await holders()
    // That node's only thread never returns from its first task.
    const mapped = await run('reduce', { backupAfterMs: 200 }, { gates: ['map-0-1'] })
    expect(keysOf(mapped)).to.deep.equal(keys)
    expect(mapped.filter(({ key, node }) => node !== holderOf(key))).to.not.deep.equal([])
  })

  it('follow shards that move while the job runs', async () => {
    const steering = await mkdtemp(join(directory, 'moving-'))
    const gates = Array.from({ length: 200 }, (_, at) => `map-${at}`)
    const running = run('reduce', {}, { folder: steering, gates })
    await until(async () => (await readdir(steering)).length === ids.length, 'each node has begun a map')
    const started = (await readdir(steering)).map((name) => /map-\d+/.exec(name)![0])
    const locations = await Promise.all(keys.map((key) => first.cluster.explain(key)))
    const groups = new Map(locations.map(({ shard, group }) => [shard, group]))
    await Promise.all([...groups].map(([shard, group]) => first.cluster.moveShard(shard, (group % 3) + 1)))
    const holderOf = await holders()
    await Promise.all(gates.map((gate) => writeFile(join(steering, `gate-${gate}`), '')))
    const mapped = await running
    expect(keysOf(mapped)).to.deep.equal(keys)
    expect(mapped.filter(({ key, node, taskId }) => !started.includes(taskId) && node !== holderOf(key))).to.deep.equal(
      [],
    )
  })

  it('keep their shards, and their order, when the job is taken over', async () => {
    const params = { folder: await mkdtemp(join(directory, 'resumed-')), gates: ['map-10'] }
    const input = fromKv({ prefix: 'k/' })
    const { jobId } = first.mapReduce({ job: 'origins-reduce', input, params, output: toArray(), detached: true })
    await until(async () => (await startedTasks(params.folder)).includes('map-10'))
    await first.close()
    nodes[0] = first = await open('a')
    await writeFile(join(params.folder, 'gate-map-10'), '')
    const { pairs } = (await first.job(jobId).result()).output as ArrayResult<string, Origins>
    expect(pairs[0]![1].map(([key]) => key)).to.deep.equal(keys)
  })
})
