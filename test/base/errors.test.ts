/** Tests which thrown values count as errors. */
import { runInNewContext } from 'node:vm'
import { expect } from 'chai'
import { messageOf } from '../../src/base/errors.js'

describe('the message of a thrown value', () => {
  it('is that of an error from another realm, or of one that only inherits from Error', () => {
    const inheriting = Object.assign(Object.create(Error.prototype), { message: 'text' })
    const errors = [runInNewContext('new Error("text")'), inheriting, new DOMException('text')]
    expect(errors.map(messageOf)).to.deep.equal(['text', 'text', 'text'])
  })
})
