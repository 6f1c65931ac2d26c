/** Tests which work a new coordinator keeps, given a journal and the attempts that a node holds. */
import { expect } from 'chai'
import type { CoordinatorOptions } from '../../../src/mapreduce/coordinator/coordinator-options.js'
import type { JobProgress } from '../../../src/mapreduce/coordinator/job-progress.js'
import { describePlan, Recovery, toRange } from '../../../src/mapreduce/coordinator/recovery.js'
import type { Sink } from '../../../src/mapreduce/output/sink.js'
import { adoptReply, type HeldAttempt, type JournalEntry } from '../../../src/mapreduce/protocol/record-messages.js'
import type { Outcome } from '../../../src/mapreduce/protocol/task-messages.js'
import type { JobRecord } from '../../../src/mapreduce/record/job-record.js'
import { failureOf } from '../../integration/views/support.js'
import { mapped, options, plan, plannedJob, reduced, splitFrom, workerNode } from '../support/planned-job.js'

const finished = { taskId: 0, attempt: 1, nodeId: 'a', elapsedMs: 0 }
const planEntry: JournalEntry = { ...describePlan(plan), elapsedMs: 0 }
const stoppedEarly: JournalEntry = {
  kind: 'mapped',
  ...finished,
  outcome: mapped('am'),
  remainder: [toRange(splitFrom('am'))],
}

/** An attempt of task 0, with the input that the task has in `planned`. */
function held(kind: 'map' | 'reduce', attempt: number, outcome?: Outcome, planned = plannedJob()): HeldAttempt {
  return { kind, taskId: 0, attempt, outcome, input: planned.inputDigestOf(planned.table.find(kind, 0)!) }
}

/** The sink has only part 0. */
async function recover(
  journal: JournalEntry[],
  attempts: HeldAttempt[],
  { planned = plannedJob(), isLost = false, failures = [] as object[] } = {},
) {
  const record = { epoch: 2, journal, history: { failures } } as unknown as JobRecord
  const messenger = { request: async () => adoptReply.encode({ session: 1, attempts, next: undefined }) }
  const recovery = new Recovery({ ...options, messenger, record } as unknown as CoordinatorOptions, record)
  const node = workerNode('a')
  await recovery.adopt(node)
  if (isLost) node.state = 'lost'
  const sink = { restore: async (part: number) => part === 0 } as unknown as Sink
  await recovery.restore(planned, sink, { countOnce() {} } as unknown as JobProgress)
  const reported: string[] = []
  await recovery.replayReports(async (_, { kind }) => reported.push(kind))
  const { table } = planned
  return { planned, table, map: table.maps[0]!, reduce: table.reduces[0]!, node, reported }
}

describe('Recovery', () => {
  it('keeps only the attempt numbers if no plan was recorded', async () => {
    const { map } = await recover([], [held('map', 3, mapped())])
    expect(map).to.include({ state: 'waiting', attempts: 3 })
  })

  it('refuses a journal with a task that the plan lacks', async () => {
    const error = await failureOf(recover([planEntry, { ...stoppedEarly, taskId: 7 }], []))
    expect(error.message).to.include('unknown task 7')
  })

  it('keeps the output of a map that stopped at the recorded key, even if the map was repeated', async () => {
    const repeated = { ...stoppedEarly, attempt: 2, outcome: mapped(), remainder: [] }
    const { map, table } = await recover([planEntry, stoppedEarly, repeated], [held('map', 1, mapped('am'))])
    expect(map.output).to.include({ nodeId: 'a', attempt: 1 })
    expect(table.maps.map(({ state }) => state)).to.deep.equal(['done', 'waiting'])
  })

  for (const [difference, attempt] of Object.entries({
    'stopped at another key': held('map', 2, mapped('ax')),
    'did not stop': held('map', 2, mapped()),
    'had another input': { ...held('map', 2, mapped('am')), input: new Uint8Array(32) },
  }))
    it(`repeats a map whose only remaining attempt ${difference}`, async () => {
      const { map } = await recover([planEntry, stoppedEarly], [attempt])
      expect(map).to.include({ state: 'waiting', output: undefined, attempts: 2 })
    })

  it('uses a finished or running attempt that was given the fixed range', async () => {
    const journal = [planEntry, stoppedEarly]
    const { planned } = await recover(journal, [])
    expect((await recover(journal, [held('map', 2, mapped(), planned)])).map.output).to.include({ attempt: 2 })
    expect((await recover(journal, [held('map', 2, undefined, planned)])).map.current).to.include({ number: 2 })
  })

  it('ignores the inventory of a node that has been lost since', async () => {
    const { map } = await recover([planEntry, stoppedEarly], [held('map', 1, mapped('am'))], { isLost: true })
    expect(map.state).to.equal('waiting')
  })

  it('counts a recorded reduce once, and only if the sink has its part', async () => {
    const entries = [0, 0, 1].map(
      (taskId): JournalEntry => ({ kind: 'reduced', ...finished, taskId, outcome: reduced }),
    )
    const { table } = await recover([planEntry, ...entries], [])
    expect(table.reducesDone).to.equal(1)
    expect(table.reduces[1]).to.include({ state: 'waiting', attempts: 1 })
  })

  it('counts the failures under earlier coordinators', async () => {
    const { map } = await recover([planEntry], [], { failures: [{ kind: 'map', taskId: 0, attempt: 2 }] })
    expect(map).to.include({ failures: 1, attempts: 2 })
  })

  it('resumes one attempt of each task, and replays the reports of those that have finished', async () => {
    const { node, reported } = await recover([planEntry], [held('map', 1, mapped()), held('map', 2), held('reduce', 1)])
    expect([node.running, reported]).to.deep.equal([2, ['map']])
  })

  it('does not resume a reduce from before the job started over', async () => {
    const planned = plannedJob({ run: { version: 'v', restarts: 1 } })
    const attempts = [held('reduce', 1, reduced), held('reduce', 2, reduced, planned)]
    expect((await recover([planEntry], attempts, { planned })).reduce.current).to.include({ number: 2 })
  })

  it('does not resume a map of a sorted job that has no split points', async () => {
    const planned = plannedJob({ isSorted: true })
    const { map } = await recover([planEntry], [held('map', 1, mapped(), planned)], { planned })
    expect(map.state).to.equal('waiting')
  })
})
