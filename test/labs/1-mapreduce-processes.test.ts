/** Lab 1's crash tests, with nodes as real processes over TCP that are killed, paused and replaced while a job runs. */
import { mkdir, mkdtemp, readdir, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import type { AnyJob } from '../../src/mapreduce/api/job.js'
import { fromItems, type JobEvent, type JobHandle, toFolder } from '../../src/mapreduce/index.js'
import { readParts } from '../mapreduce/support/cluster.js'
import { ProcessCluster, type ProcessNode } from '../mapreduce/support/process-cluster.js'
import { makeDocuments, runSequentially, toRecords } from '../mapreduce/support/sequential.js'
import { isRunning } from '../support/child.js'
import { until } from '../support/conditions.js'

describe('lab 1: MapReduce on real processes', () => {
  let cluster: ProcessCluster
  /** The directory of one test. */
  let parent: string
  let directory: string
  let output: string
  const documents = makeDocuments(31, 8, 5000, { plain: true })
  const items = documents.map(({ key, text: value }) => ({ key, value }))

  before(async () => {
    cluster = await ProcessCluster.start(3)
  })
  after(() => cluster.close())
  beforeEach(async () => {
    for (const { id, child } of [...cluster.nodes.values()]) if (!isRunning(child)) await cluster.spawn(id)
    parent = await mkdtemp(join(cluster.directory, 'test-'))
    directory = join(parent, 'steering')
    output = join(parent, 'out')
    await mkdir(directory)
  })

  const began = async (): Promise<string[]> => (await readdir(directory)).filter((name) => name.startsWith('started-'))
  const begun = (attempt: string): Promise<void> =>
    until(async () => (await began()).includes(`started-${attempt}`), `${attempt} has begun`)
  const open = (gate: string): Promise<void> => writeFile(join(directory, `gate-${gate}`), '')

  function run(gates: readonly string[]): { job: JobHandle; events: JobEvent[] } {
    const job = cluster.runner.run({
      job: 'steered',
      input: fromItems(items),
      output: toFolder(output),
      params: { folder: directory, gates },
      splitBytes: 1,
      reducers: 4,
      backoff: { initialMs: 10 },
    })
    const events: JobEvent[] = []
    void (async () => {
      for await (const event of job) events.push(event)
    })()
    return { job, events }
  }

  /**
   * Returns the node that runs the first attempt of a task. The start event is emitted only after the node responds,
   * which may be after the task has begun.
   */
  async function nodeOf(events: readonly JobEvent[], taskId: string): Promise<ProcessNode> {
    const find = (): string | undefined => {
      const event = events.find((candidate) => candidate.type === 'task-started' && candidate.taskId === taskId)
      return event?.type === 'task-started' ? event.nodeId : undefined
    }
    await until(() => find() !== undefined, `${taskId} is reported as started`)
    return cluster.nodes.get(find() as string) as ProcessNode
  }

  /** Checks that the output equals that of a sequential run, and that the processes have cleaned up. */
  async function expectCorrectOutput(): Promise<void> {
    const { default: reference } = (await import('../fixtures/jobs/steered.js')) as { default: AnyJob }
    const expected = await runSequentially(reference, toRecords(documents, 'whole'), 4, {
      folder: join(parent, 'baseline'),
    })
    expect((await readParts(output)).parts).to.deep.equal(expected)
    expect((await readdir(parent)).filter((name) => name.includes('out'))).to.deep.equal(['out'])
  }

  async function filesOf({ directory: own }: ProcessNode): Promise<string[]> {
    const entries = await readdir(own, { recursive: true, withFileTypes: true }).catch(() => [])
    return entries.filter((entry) => !entry.isDirectory()).map(({ name }) => name)
  }

  for (const task of ['map-5', 'reduce-2']) {
    it(`1 TestCrashWorker, hazard w1: SIGKILL of the process that runs ${task}`, async () => {
      const { job, events } = run([task])
      await begun(`${task}-1`)
      const victim = await nodeOf(events, task)
      await cluster.kill(victim.id)
      await begun(`${task}-2`)
      await open(task)
      await job.result()
      await expectCorrectOutput()
      expect(events.filter(({ type }) => type === 'worker-lost')).to.have.length(1)
    })
  }

  it('1 TestCrashWorker: every process is killed in turn and replaced, in maps and in reduces', async () => {
    const gates = ['map-0', 'map-4', 'map-7', 'reduce-0', 'reduce-3']
    const { job } = run(gates)
    let killed = 0
    for (const task of gates) {
      // While the gated task is running, kill a process and start a replacement.
      await until(async () => (await began()).some((name) => name.startsWith(`started-${task}-`)), `${task} has begun`)
      const victim = `child-${killed++ % 3}`
      await cluster.kill(victim)
      await cluster.spawn(victim)
      await open(task)
    }
    const result = await job.result()
    await expectCorrectOutput()
    expect(result.stats.retried).to.be.at.least(1)
  })

  it('M7, hazards p6 w3: a paused process resumes after its work was reassigned', async () => {
    const { job, events } = run(['map-2'])
    await begun('map-2-1')
    const zombie = await nodeOf(events, 'map-2')
    zombie.child.kill('SIGSTOP')
    await begun('map-2-2')
    await open('map-2')
    zombie.child.kill('SIGCONT')
    await job.result()
    await expectCorrectOutput()
    expect(
      events.filter((event) => event.type === 'task-finished' && event.taskId === 'map-2' && event.attempt === 1),
    ).to.deep.equal([])
    for (const node of cluster.nodes.values())
      await until(async () => (await filesOf(node)).length === 0, `${node.id} has cleaned up`)
  })

  it('the other nodes drop the job of a killed coordinator, and no output appears', async () => {
    cluster.run('child-0', {
      items: ['a b', 'b c', 'c d', 'd e'],
      output,
      params: { folder: directory, gates: ['map-0', 'map-1', 'map-2', 'map-3'] },
    })
    await until(async () => (await began()).length === 3, 'all nodes work for it')
    await cluster.kill('child-0')
    const others = [...cluster.nodes.values()].filter(({ id }) => id !== 'child-0')
    for (const node of others) {
      await until(
        async () =>
          (await readdir(join(node.directory, 'quorate-jobs', `node-${node.id}`, 'tasks')).catch(() => [])).length ===
          0,
        `${node.id} has dropped the job`,
      )
    }
    // The worker threads must be free for another job.
    const { job } = run([])
    await cluster.spawn('child-0')
    await job.result()
    // The killed node removes its partial files next to the output when it restarts.
    await until(
      async () => (await readdir(parent)).filter((name) => name.includes('out')).length === 1,
      'nothing is left beside the output',
    )
    await expectCorrectOutput()
  })
})
