/** Tests what counts against a task's time limit. The task process is real, and the test advances the clock. */
import { existsSync } from 'node:fs'
import { mkdtemp, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { expect } from 'chai'
import { valueToBytes } from '../../../src/base/values/value-codec.js'
import { entryHeader } from '../../../src/mapreduce/formats/entries.js'
import { ProcessPool } from '../../../src/mapreduce/task/process-pool.js'
import type { Task, TaskResponse } from '../../../src/mapreduce/task/run-task.js'
import { ManualClock } from '../../../src/testing/manual-clock.js'
import { until } from '../../support/conditions.js'

/** A job that blocks twice, in its module and in its map function, until the test lets it continue. */
const source = `
import { existsSync, writeFileSync } from 'node:fs'
import { defineJob } from '${new URL('../../../src/mapreduce/api/job.js', import.meta.url)}'
function block(step) {
  writeFileSync(new URL(step + '-started', import.meta.url), '')
  while (!existsSync(new URL(step + '-done', import.meta.url)));
}
block('load')
export default defineJob({ name: 'blocking', map: () => block('map'), reduce: () => 0 })
`

describe('the time limit of a task', () => {
  let directory: string
  let clock: ManualClock
  let pool: ProcessPool
  beforeEach(async () => {
    directory = await mkdtemp(join(tmpdir(), 'quorate-timeout-'))
    await writeFile(join(directory, 'job.mjs'), source)
    clock = new ManualClock()
    pool = new ProcessPool({ workers: 1, runtime: clock, taskHeapBytes: 2 ** 25, taskMemoryBytes: 2 ** 20 })
  })
  afterEach(async () => {
    await pool.close()
    await rm(directory, { recursive: true })
  })

  /** Runs a map task in which each step takes the given time. */
  async function run(timeoutMs: number, durationsMs: { load: number; map: number }): Promise<TaskResponse> {
    const task: Task = {
      kind: 'map',
      job: { url: pathToFileURL(join(directory, 'job.mjs')).href, name: 'blocking', params: valueToBytes(null) },
      options: {
        taskId: 'map-0',
        attempt: 1,
        directory,
        fileName: 'map',
        keepBytes: 1000,
        memoryBytes: 2 ** 20,
        split: entryHeader(Buffer.from('record'), 0, 0),
        records: 'whole',
        partitions: 1,
        skipBadRecords: 0,
        compress: false,
      },
    }
    const response = pool.run(async () => task, { timeoutMs, signal: new AbortController().signal })
    for (const [step, durationMs] of Object.entries(durationsMs)) {
      await until(() => pool.load === 0 || existsSync(join(directory, `${step}-started`)), `the start of ${step}`)
      // A full turn of the event loop reads what the process sent before it wrote the file.
      for (let turn = 0; turn < 2; turn++) await new Promise(setImmediate)
      await clock.advance(durationMs)
      await writeFile(join(directory, `${step}-done`), '')
    }
    return response
  }

  it('does not include starting the process and loading the job', async () => {
    expect(await run(1000, { load: 29_999, map: 999 })).to.include({ kind: 'mapped' })
  })

  it('applies as soon as the job is loaded', async () => {
    const response = await run(1000, { load: 0, map: 1000 })
    expect(response).to.have.nested.property('failure.code', 'TASK_TIMEOUT')
    expect(response).to.have.nested.property('failure.message').that.includes('The task took more than 1000 ms')
  })

  it('is 30 seconds for loading the job', async () => {
    const response = await run(1000, { load: 30_000, map: 0 })
    expect(response).to.have.nested.property('failure.code', 'TASK_TIMEOUT')
    expect(response).to.have.nested.property('failure.message').that.includes('Loading the job took more than 30000 ms')
  })

  it('is also granted to loading the job if it is longer than 30 seconds', async () => {
    expect(await run(60_000, { load: 59_999, map: 0 })).to.include({ kind: 'mapped' })
  })
})
