/** Tests the guarantees that the process pool gives to callers that clean up after a task. */
import { expect } from 'chai'
import { systemRuntime } from '../../../src/base/runtime.js'
import { ProcessPool } from '../../../src/mapreduce/task/process-pool.js'
import { failureOf, until } from '../../support/conditions.js'
import { oldBytes } from '../../support/garbage.js'

describe('ProcessPool', () => {
  it('settles an aborted task only after its preparation ends, so that its directory can be removed', async () => {
    const pool = new ProcessPool({ workers: 1, runtime: systemRuntime, taskHeapBytes: 2 ** 25, taskMemoryBytes: 1 })
    const controller = new AbortController()
    const steps: string[] = []
    let goOn = () => {}
    const prepare = async () => {
      steps.push('begins')
      await new Promise<void>((resolve) => {
        goOn = resolve
      })
      steps.push('makes a folder')
      return { kind: 'describe', job: { url: '', name: '', params: new Uint8Array() } } as const
    }
    const reason = new Error('enough')
    const ended = failureOf(pool.run(prepare, { timeoutMs: 60_000, signal: controller.signal })).then((error) => {
      steps.push('ends')
      return error
    })
    await until(() => steps.length === 1, 'it is prepared')
    controller.abort(reason)
    await new Promise((resolve) => setImmediate(resolve))
    goOn()
    expect(await ended).to.equal(reason)
    expect(steps).to.deep.equal(['begins', 'makes a folder', 'ends'])
    await pool.close()
  })

  it('retains no references to finished tasks', async () => {
    const pool = new ProcessPool({ workers: 1, runtime: systemRuntime, taskHeapBytes: 2 ** 25, taskMemoryBytes: 1 })
    const limit = { timeoutMs: 60_000, signal: new AbortController().signal }
    const refused = Promise.reject(new Error('no input'))
    const heldAfter = async (tasks: number) => {
      for (let left = tasks; left > 0; left--) await failureOf(pool.run(() => refused, limit))
      return oldBytes({ collected: true })
    }
    const before = await heldAfter(1000)
    expect((await heldAfter(30_000)) - before).to.be.below(1_000_000)
    await pool.close()
  })
})
