/** Tests that the built-in transports refuse arguments that would disable a limit or have no effect. */
import { expect } from 'chai'
import { InvalidArgumentError } from '../../src/index.js'
import { MemoryNetwork } from '../../src/transport/memory.js'
import { tcp } from '../../src/transport/tcp.js'

describe('the arguments of transports', () => {
  it('tcp refuses a limit that is negative or NaN, and `advertise` without `listen`', () => {
    const counts = ['maxQueueBytes', 'maxConnections', 'maxConnectionsPerHost', 'maxHalfOpenConnections']
    for (const name of [...counts, 'handshakeTimeoutMs', 'frameTimeoutMs', 'silenceTimeoutMs', 'pingIntervalMs'])
      for (const value of [-1, Number.NaN]) expect(() => tcp({ [name]: value })).to.throw(InvalidArgumentError, name)
    expect(() => tcp({ advertise: '127.0.0.1:7001' })).to.throw(InvalidArgumentError, 'requires `listen`')
  })

  it('a memory network refuses an address that is not a string', () => {
    const network = new MemoryNetwork()
    const wrong = 1 as never
    for (const call of [
      () => network.partition(['a'], wrong),
      () => network.crash(wrong),
      () => network.setLink('a', wrong, {}),
      () => network.cut(wrong, 'a'),
      () => network.isolate(wrong),
      () => network.heal(wrong),
    ])
      expect(call).to.throw(InvalidArgumentError)
  })
})
