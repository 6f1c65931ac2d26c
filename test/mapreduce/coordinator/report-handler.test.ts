/** Tests the reports that race with another attempt or with an outage, which whole jobs rarely produce. */
import { expect } from 'chai'
import { UnavailableError } from '../../../src/base/errors.js'
import type { SchedulingContext } from '../../../src/mapreduce/coordinator/dispatcher.js'
import { JobProgress } from '../../../src/mapreduce/coordinator/job-progress.js'
import type { PartCollector } from '../../../src/mapreduce/coordinator/part-collector.js'
import { ReportHandler } from '../../../src/mapreduce/coordinator/report-handler.js'
import type { Scheduler } from '../../../src/mapreduce/coordinator/scheduler.js'
import type { Outcome } from '../../../src/mapreduce/protocol/task-messages.js'
import { failureOf } from '../../integration/views/support.js'
import { failed, mapped, options, plan, plannedJob, reduced, workerNode } from '../support/planned-job.js'

/** Starts attempt 1 of a task and the speculative attempt 2. One node has both, so that one count covers them. */
function startTask(kind: 'map' | 'reduce', divide = plan.divide) {
  const planned = plannedJob({ plan: { ...plan, divide } })
  const { table } = planned
  const task = table.find(kind, 0)!
  const node = { ...workerNode('a'), running: 2 }
  table.start(task, 'a', 1, 0)
  table.startSpeculative(task, 'a', 1, 0)
  const effects: string[] = []
  const context = {
    options,
    planned,
    signal: new AbortController().signal,
    progress: new JobProgress({ ...options, emit() {} }, 0),
    nodes: { get: () => node, markLost: () => effects.push('loses the node') },
    fail: () => effects.push('restarts the job'),
  } as unknown as SchedulingContext
  const scheduler = { schedule() {}, failAttempt: () => effects.push('fails the attempt') } as unknown as Scheduler
  const handler = new ReportHandler(context, scheduler, { add() {} } as unknown as PartCollector, undefined)
  const report = (attempt: number, outcome: Outcome) =>
    handler.apply(
      { nodeId: 'a', address: 'a' },
      { jobId: options.jobId, session: 1, kind, taskId: 0, attempt, outcome },
    )
  return { table, task, node, effects, report }
}

describe('ReportHandler', () => {
  for (const [kind, outcome] of [
    ['map', mapped()],
    ['reduce', reduced],
  ] as const)
    it(`accepts the first successful attempt of a ${kind}, and frees each worker once`, async () => {
      const { node, report } = startTask(kind)
      const seen: string[] = []
      for (const attempt of [2, 2, 1, 1]) seen.push(`${await report(attempt, outcome)} ${node.running}`)
      expect(seen).to.deep.equal(['accepted 1', 'accepted 1', 'stale 0', 'stale 0'])
    })

  it('frees no worker for an attempt of an earlier session', async () => {
    const { node, report } = startTask('map')
    await report(2, mapped())
    node.session++
    await report(1, mapped())
    expect(node.running).to.equal(1)
  })

  it('drops a failed speculative attempt without counting a failure', async () => {
    const { task, node, effects, report } = startTask('map')
    await report(2, failed('X'))
    expect([task.state, task.speculative, node.running, effects]).to.deep.equal(['running', undefined, 1, []])
  })

  for (const [code, at, effect] of [
    ['JOB_CHANGED', undefined, 'loses the node'],
    ['SNAPSHOT_LOST', undefined, 'restarts the job'],
    ['SNAPSHOT_LOST', 'a record', 'fails the attempt'],
  ] as const)
    it(`${effect} after ${code} from ${at ?? 'the worker'}`, async () => {
      const { node, effects, report } = startTask('map')
      await report(1, failed(code, at))
      expect([effects, node.running]).to.deep.equal([[effect], 1])
    })

  it('processes a report again if the remainder of its range could not be divided', async () => {
    const { effects, report } = startTask('map', () => Promise.reject(new UnavailableError('lost', 'SNAPSHOT_LOST')))
    await failureOf(report(1, mapped('am')))
    await failureOf(report(1, mapped('am')))
    expect(effects).to.deep.equal(['restarts the job', 'restarts the job'])
  })

  it('discards an attempt that is lost while the remainder of its range is divided', async () => {
    const { table, task, report } = startTask('map')
    const verdict = report(1, mapped('am'))
    table.requeue(task, 0)
    expect([await verdict, task.state]).to.deep.equal(['stale', 'waiting'])
  })
})
