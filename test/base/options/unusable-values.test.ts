/** Tests that values and arguments with which a program of 0.2.0 could be correct are not refused. */
import { setImmediate } from 'node:timers/promises'
import { expect } from 'chai'
import { systemRuntime } from '../../../src/base/runtime.js'
import { fromKv, openNode, toArray, toKv } from '../../../src/index.js'
import { checkJob } from '../../../src/mapreduce/api/job-options.js'
import { defaultJobTiming } from '../../../src/mapreduce/api/timing.js'
import { createContext, type JobRunnerOptions } from '../../../src/mapreduce/runner-options.js'
import { ModelKV } from '../../../src/testing/index.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'
import { connectionLimits } from '../../../src/transport/tcp/options.js'
import { withTempDirectory } from '../../support/directories.js'
import { withWarnings } from '../../support/warnings.js'

describe('a value that cannot work', () => {
  const test = (name: string, run: () => unknown) =>
    it(`is replaced in ${name}, with a warning`, () =>
      withWarnings('QUORATE_OPTION', async (messages) => {
        await run()
        await setImmediate()
        expect(messages).to.have.length(1)
        expect(messages[0]).to.include(name)
      }))

  function contextOf(options: Partial<JobRunnerOptions>) {
    const messenger = { address: 'a', request: async () => new Uint8Array(), handle() {} }
    return createContext({
      messenger,
      kv: new ModelKV({ runtime: systemRuntime }),
      nodeId: 'a',
      peers: () => [],
      temporaryFolder: '.',
      ...options,
    })
  }

  for (const name of ['handshakeTimeoutMs', 'frameTimeoutMs', 'silenceTimeoutMs'])
    test(name, () => expect(connectionLimits({ [name]: 0 })).to.deep.equal(connectionLimits({})))

  for (const name of ['coordinatorTimeoutMs', 'nodeTimeoutMs'])
    test(name, () => expect(contextOf({ timing: { [name]: 0 } }).timing).to.deep.equal(defaultJobTiming))

  const { record } = defaultJobTiming
  for (const name of ['claimMs', 'keepMs'] as const)
    for (const [value, used] of [
      [0, record[name]],
      [Number.MAX_SAFE_INTEGER, 3650 * 86_400_000],
    ])
      test(`${name}: ${value}`, () =>
        expect(contextOf({ timing: { record: { ...record, [name]: value } } }).timing.record[name]).to.equal(used))

  test('threadHeapBytes', () => expect(contextOf({ threadHeapBytes: 12e6 }).taskHeapBytes).to.equal(2 ** 24))

  test('snapshotBytesPerSecond', () =>
    withTempDirectory(async (location) => {
      const transport = new MemoryNetwork().transport('a')
      await (await openNode({ location, transport, bootstrap: true, tuning: { snapshotBytesPerSecond: 0 } })).close()
    }))
})

describe('an argument of a job that asks for nothing', () => {
  const range = { prefix: 'a/' }

  it('may follow the range of fromKv and toKv', () => {
    for (const call of [fromKv, toKv] as ((...args: unknown[]) => unknown)[]) {
      for (const empty of [{}, null, { overwrite: undefined }]) expect(call(range, empty)).to.deep.equal(call(range))
      expect(() => call(range, { overwrite: true })).to.throw(/argument/)
    }
  })

  it('may be the option of another call', () => {
    const withMode = (mode: string) => ({ ...range, mode })
    expect(toKv(withMode('exclusive'))).to.deep.equal(toKv(range))
    expect(() => toKv(withMode('merge'))).to.throw(/mode/)
    const job = (snapshot: boolean) => ({ job: 'sort', input: fromKv(range), output: toArray(), snapshot })
    checkJob(job(false))
    expect(() => checkJob(job(true))).to.throw(/snapshot/)
  })
})
