/** Tests what the caller of a job learns when a task's process dies, or when a task throws an error with causes. */
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { fromFiles, type JobFailedError, type JobOptions, toArray } from '../../../src/mapreduce/index.js'
import type { Action } from '../../fixtures/jobs/crashing.js'
import { failureOf } from '../../support/conditions.js'
import { jobs, RunnerCluster } from '../support/cluster.js'

describe('a task that fails', () => {
  let cluster: RunnerCluster
  let file: string
  before(async () => {
    // The first node coordinates and the second runs the tasks, so every failure crosses the network.
    const options = (number: number) => ({ workers: number, jobs, taskHeapBytes: 2 ** 25, taskMemoryBytes: 2 ** 20 })
    cluster = await RunnerCluster.start({ nodes: 2, options })
    file = join(cluster.directory, 'numbers')
    await writeFile(file, Array.from({ length: 9000 }, (_, number) => `${1000 + number}\n`).join(''))
  })
  after(() => cluster.close())

  const start = (how: Action, at: string, options: Partial<JobOptions> = {}) =>
    cluster.first.runner.run({
      job: 'crashing',
      input: fromFiles(file),
      output: toArray(),
      params: { how, at },
      reducers: 1,
      maxAttempts: 1,
      ...options,
    })
  const fail = (...given: Parameters<typeof start>) => failureOf(start(...given).result()) as Promise<JobFailedError>

  const crashes: [how: Action, at: string, expected: RegExp][] = [
    ['heap', 'key of 9000', /^key "key of 9000": .*out of memory on its JavaScript heap.*`taskHeapBytes` \(now 32 MiB/],
    ['buffers', '9000', /numbers \(at byte 40000\): .*out of memory.*in buffers.*`taskHeapBytes`/],
    ['exit', '9000', /^[^ ]*numbers \(at byte 40000\): .*exited with code 0/],
    ['kill', '1002', /^[^ ]*numbers \(at byte 10\): .*SIGKILL/],
    ['timer', 'key of 9000', /^key "key of 9000": .*uncaught RangeError: too late \(caused by a timer\)/],
  ]
  for (const [how, at, expected] of crashes)
    it(`names the position and the cause when its process dies by ${how}`, async () => {
      const { message, attempts } = await fail(how, at)
      expect(message).to.match(expected)
      expect(attempts.map(({ code }) => code)).to.deep.equal(['WORKER_CRASHED'])
    })

  it('finds the key of a sudden death late in a task by the second attempt, and never blames another', async () => {
    const { message, attempts } = await fail('kill', 'key of 9000', { maxAttempts: 2, backoff: { initialMs: 1 } })
    expect(message).to.match(/^key "key of 9000": /)
    for (const { at, message } of attempts)
      if (at === undefined) expect(message).to.match(/^At or after key "key of \d+": /)
      else expect(at).to.equal('key "key of 9000"')
  })

  it('reports a module that ends its process when it is loaded', async () => {
    const error = await fail('exit', '', { job: 'exits-on-load' })
    expect(error.code).to.equal('INVALID_JOB')
    expect(error.message).to.match(/cannot be loaded: .*exited with code 7/)
  })

  it('keeps the causes of its error, inline and for a caller on another node too', async () => {
    const job = start('causes', '1000')
    const own = (await failureOf(job.result())) as JobFailedError
    const followed = (await failureOf(cluster.nodes[1]!.runner.job(job.jobId).result())) as JobFailedError
    for (const error of [own, followed, await fail('causes', '1000', { engine: 'inline' })]) {
      expect(error.message).to.include(
        'cannot look it up (caused by AggregateError: all failed; TypeError: refused; no route; { status: 503 })',
      )
      const [refused, text] = ((error.cause as Error).cause as AggregateError).errors
      expect(refused).to.deep.include({ name: 'TypeError', code: 'ECONNREFUSED', cause: { status: 503 } })
      expect(refused.stack).to.include('crashing')
      expect(text).to.equal('no route')
    }
  })

  it('keeps a thrown value that is not an error', async () => {
    expect(((await fail('value', '1000')).cause as Error).cause).to.deep.equal({ status: 503 })
  })

  it('truncates an endless chain of causes', async () => {
    const { attempts } = await fail('endless', '1000')
    expect(attempts[0]?.causes).to.have.length(8)
    expect(JSON.stringify(attempts).length).to.be.below(60_000)
  })
})
