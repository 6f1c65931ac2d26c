/** Tests that a limit or timeout that cannot work is refused. */
import { readdirSync } from 'node:fs'
import { expect } from 'chai'
import { fromKv, InvalidArgumentError, openNode, toKv } from '../../../src/index.js'
import { MemoryNetwork } from '../../../src/transport/memory.js'
import { tcp } from '../../../src/transport/tcp.js'
import { failureOf } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'

describe('a value that cannot work', () => {
  for (const name of ['handshakeTimeoutMs', 'frameTimeoutMs', 'silenceTimeoutMs'])
    it(`is refused in ${name}`, () => {
      for (const value of [0, -1, Number.NaN])
        expect(() => tcp({ [name]: value })).to.throw(InvalidArgumentError, `\`${name}\` to be above 0, got ${value}`)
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
