/** Tests that a queue takes all of its time and randomness from its `runtime`, so that a simulator can run it. */
import { expect } from 'chai'
import { Queue } from '../../src/queue/index.js'
import { failureOf } from '../support/conditions.js'
import { newSeed } from '../support/seed.js'
import { type Simulation, simulate } from './support/simulation.js'

const delayMs = 60_000
const retryAfterMs = 8000
const leaseMs = 20_000
/** An allowance for the simulated round trips between two steps. */
const latencyMs = 100

/**
 * A delayed job fails twice on the first worker, which is frozen during the third attempt. A second worker then
 * completes the job, and the first one resumes.
 */
async function runScenario({ runtime, kv, connect, until }: Simulation) {
  const starts: { worker: string; attempt: number; atMs: number }[] = []
  const open = (name: string) => {
    const process = runtime.process(name)
    const client = connect(process)
    return { process, client, queue: new Queue<string>(client, 'work', { runtime: process, retryAfterMs, leaseMs }) }
  }
  const [first, second] = [open('first'), open('second')]
  const id = await first.queue.add('job', { delayMs, near: '{x}' })

  let lateWrite: { isAborted: boolean; error: unknown } | undefined
  await using _firstWorker = first.queue.work(
    async ({ attempt }, { signal, guard }) => {
      starts.push({ worker: 'first', attempt, atMs: runtime.nowMs() })
      if (attempt < 3) throw new Error(`attempt ${attempt}`)
      first.process.pause()
      await new Promise<void>((resolve) => first.process.defer(resolve))
      const isAborted = signal.aborted
      lateWrite = { isAborted, error: await failureOf(first.client.put('{x}/result', 'first', { fence: guard })) }
    },
    { onError() {} },
  )
  await until(() => first.process.paused)

  await using _secondWorker = second.queue.work(async ({ attempt }, { guard }) => {
    starts.push({ worker: 'second', attempt, atMs: runtime.nowMs() })
    await second.client.put('{x}/result', 'second', { fence: guard })
  })
  await until(async () => (await second.queue.count()) === 0)
  first.process.resume()
  await until(() => lateWrite !== undefined)

  const result = Buffer.from((await kv.get('{x}/result'))!.value).toString()
  const keysLeft = await kv.count({ prefix: 'queues/' })
  return { id, starts, lateWrite: lateWrite!, result, keysLeft, trace: runtime.trace }
}

describe('a queue on a simulated runtime', () => {
  it('delays a job, retries it with backoff, and hands it over when its worker is lost', () =>
    simulate(async (simulation) => {
      const { starts, lateWrite, result, keysLeft } = await runScenario(simulation)
      expect(starts.map(({ worker, attempt }) => `${worker} ${attempt}`)).to.deep.equal([
        'first 1',
        'first 2',
        'first 3',
        'second 4',
      ])
      const waitedMs = starts.map(({ atMs }, index) => atMs - (starts[index - 1]?.atMs ?? 0))
      expect(waitedMs[0], 'the delay').to.be.within(delayMs, delayMs + latencyMs)
      expect(waitedMs[1], 'the first backoff').to.be.within(retryAfterMs / 2, retryAfterMs + latencyMs)
      expect(waitedMs[2], 'the second backoff').to.be.within(retryAfterMs, 2 * retryAfterMs + latencyMs)
      // The lease was last renewed at most a third of its TTL before the worker was frozen.
      expect(waitedMs[3], 'the lease').to.be.within((leaseMs * 2) / 3 - latencyMs, leaseMs + latencyMs)
      expect(lateWrite.isAborted).to.equal(true)
      expect(lateWrite.error).to.include({ code: 'FENCED' })
      expect(result).to.equal('second')
      expect(keysLeft).to.equal(0)
    }))

  it('repeats a run exactly for the same seed, and generates other job ids for another seed', async () => {
    const seed = newSeed()
    const run = await simulate(runScenario, seed)
    const repeated = await simulate(runScenario, seed)
    expect([repeated.id, repeated.starts, repeated.trace], `SEED=${seed}`).to.deep.equal([
      run.id,
      run.starts,
      run.trace,
    ])
    expect((await simulate(runScenario, seed + 1)).id, `SEED=${seed}`).not.to.equal(run.id)
  })
})
