/** Checks the queue jobs of a rich fixture. The queue's clock is that of the fixture, whatever today's date is. */
import { expect } from 'chai'
import { collect, hourMs } from '../../../scripts/fixtures/declarations.js'
import { systemRuntime } from '../../../src/base/runtime.js'
import { type Job, type JobState, Queue } from '../../../src/queue/index.js'
import { until } from '../../support/conditions.js'
import type { OpenFixture } from '../support.js'

/** Opens a queue of a fixture with a wall clock that stands still. */
export const queueAt = ({ store }: OpenFixture, name: string, nowMs: number) =>
  new Queue<string, string>(store.kv, name, { runtime: { ...systemRuntime, wallClockMs: () => nowMs } })

/** Works until only `left` jobs are in the queue, and returns the attempts. Jobs with retry options fail. */
export async function work(queue: Queue<string, string>, left: number): Promise<Job<string>[]> {
  const attempts: Job<string>[] = []
  await using _worker = queue.work((job) => {
    attempts.push(job)
    if (job.data.startsWith('own retries')) throw new Error('failed')
    return 'done'
  })
  const isDone = async () => (await queue.count()) === left
  await until(isDone, () => attempts, 90_000, 50)
  return attempts
}

export function checkQueues(fixture: OpenFixture): void {
  const { queues } = fixture.content
  if (queues === undefined) return
  const { nowMs, jobs, crashedId } = queues
  const open = (hours: number, name = 'orders') => queueAt(fixture, name, nowMs + hours * hourMs)
  const namesIn = (state: JobState) => Object.keys(jobs).filter((name) => jobs[name]!.state === state)
  const run = async (queue: Queue<string, string>, left: number) =>
    (await work(queue, left)).map(({ id, data, attempt }) => `${id} ${data} ${attempt}`)
  const nextAttemptOf = (name: string) => `${jobs[name]!.id} ${name} ${jobs[name]!.attempts + 1}`

  it('finds and lists each job in its state', async () => {
    const queue = open(0)
    for (const [name, job] of Object.entries(jobs)) expect(await queue.get(job.id), name).to.deep.include(job)
    const counts = await queue.counts()
    for (const state of ['waiting', 'delayed', 'running', 'failed'] as const) {
      const listed = await collect(queue.list({ state }))
      expect(
        listed.map(({ data }) => data),
        state,
      ).to.have.members(namesIn(state))
      expect(counts[state], state).to.equal(listed.length)
    }
  })

  if (jobs['completed'])
    it('keeps results, and the ids that are taken', async () => {
      const queue = open(0)
      expect(await queue.result('completed')).to.equal(jobs['completed']!.result)
      for (const id of ['completed', 'dead', 'order 7']) expect(await queue.tryAdd('again', { id }), id).to.equal(false)
    })

  it('runs the due jobs, then the delayed ones, and then a dead-lettered one that is retried', async () => {
    // The claimed job stays, because its claim lasts for a month.
    expect(await run(open(0), namesIn('delayed').length + 1)).to.have.members(namesIn('waiting').map(nextAttemptOf))
    const later = open(24)
    expect(await run(later, 1)).to.have.members(namesIn('delayed').map(nextAttemptOf))
    // Their own options allow one attempt, and the queue's allow ten.
    const ownRetries = Object.keys(jobs).filter((name) => name.startsWith('own retries'))
    expect((await collect(later.failed())).map(({ data }) => data)).to.have.members([
      ...namesIn('failed'),
      ...ownRetries,
    ])
    const { id } = jobs['dead-lettered']!
    expect(await later.retry(id)).to.equal(true)
    expect(await run(later, 1)).to.deep.equal([`${id} dead-lettered 1`])
  })

  it('runs the job of a dead worker again when its claim has expired', async () => {
    expect(await run(open(0, 'crashed'), 0)).to.deep.equal([`${crashedId} crashed 2`])
  })
}
