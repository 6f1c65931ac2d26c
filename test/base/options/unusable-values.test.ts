/** Tests that a limit or timeout that cannot work is refused. */
import { readdirSync } from 'node:fs'
import { expect } from 'chai'
import { systemRuntime } from '../../../src/base/runtime.js'
import { fromKv, InvalidArgumentError, openNode, toKv } from '../../../src/index.js'
import { defaultJobTiming } from '../../../src/mapreduce/api/timing.js'
import { createContext, type JobRunnerOptions } from '../../../src/mapreduce/runner-options.js'
import { ModelKV } from '../../../src/testing/index.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'
import { tcp } from '../../../src/transport/tcp.js'
import { failureOf } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'

describe('a value that cannot work', () => {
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
    it(`is refused in ${name}`, () => {
      for (const value of [0, -1, Number.NaN])
        expect(() => tcp({ [name]: value })).to.throw(InvalidArgumentError, `\`${name}\` to be above 0, got ${value}`)
    })

  for (const name of ['coordinatorTimeoutMs', 'nodeTimeoutMs'] as const)
    it(`is refused in ${name}`, () => {
      const used = (value: number) => contextOf({ timing: { [name]: value } }).timing[name]
      for (const value of [0, 0.5, -1, Number.NaN])
        expect(() => used(value)).to.throw(
          InvalidArgumentError,
          `\`${name}\` must be a number of at least 1, got ${value}`,
        )
      expect(used(1)).to.equal(1)
    })

  for (const name of ['claimMs', 'keepMs'] as const)
    it(`is refused in ${name}`, () => {
      const tenYearsMs = 3650 * 86_400_000
      const used = (value: number) =>
        contextOf({ timing: { record: { ...defaultJobTiming.record, [name]: value } } }).timing.record[name]
      for (const value of [0, 0.5, tenYearsMs + 1, Number.NaN])
        expect(() => used(value)).to.throw(
          InvalidArgumentError,
          new RegExp(`${name}.* 1 to ${tenYearsMs}.*got ${value}$`),
        )
      for (const value of [1, tenYearsMs, Number.POSITIVE_INFINITY]) expect(used(value)).to.equal(value)
    })

  it('is refused in snapshotBytesPerSecond, before the directory is used', () =>
    withTempDirectory(async (location) => {
      const transport = new MemoryNetwork().transport('a')
      const tuning = { snapshotBytesPerSecond: 0 }
      const error = await failureOf(openNode({ location, transport, bootstrap: true, tuning }))
      expect(error).to.be.instanceOf(InvalidArgumentError)
      expect(String(error)).to.include('`snapshotBytesPerSecond` to be above 0, got 0')
      expect(readdirSync(location)).to.deep.equal([])
    }))
})

describe('a second argument after the range of fromKv or toKv', () => {
  it('is refused', () => {
    for (const call of [fromKv, toKv] as ((...args: unknown[]) => unknown)[])
      for (const options of [{}, { overwrite: true }])
        expect(() => call({ prefix: 'a/' }, options)).to.throw(/argument/)
  })
})
