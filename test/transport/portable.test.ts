/** Tests that a transport gets no copy in another thread that would bypass the application's `send`. */
import { expect } from 'chai'
import { InvalidArgumentError } from '../../src/base/errors.js'
import { attachCopy, isPortable } from '../../src/transport/portable.js'
import { tcp } from '../../src/transport/tcp.js'

describe('a portable transport', () => {
  it('gets no copy if its send is replaced between the choice of a thread and its start', () => {
    const transport = tcp()
    expect(isPortable(transport)).to.equal(true)
    const send = () => {}
    transport.send = send
    const copy = { send() {}, secure() {}, async close() {} }
    expect(() => attachCopy(transport, copy)).to.throw(InvalidArgumentError, 'modified')
    expect(transport.send).to.equal(send)
  })
})
