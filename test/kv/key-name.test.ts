/** Tests that a key's name has the same bytes and the same checks, whether or not the key needs encoding. */
import { expect } from 'chai'
import { keyName } from '../../src/kv/calls/kv-arguments.js'

describe('the name of a key', () => {
  const nameOf = (key: string | Uint8Array) => keyName(key, { maxKeyBytes: 4 } as never)

  it('has one character for each byte of UTF-8', () => {
    expect(['a/b~', 'aé', 'a\n', Buffer.of(255)].map(nameOf)).to.deep.equal(['a/b~', 'a\xc3\xa9', 'a\n', '\xff'])
  })

  it('refuses an empty or a long key', () => {
    expect(() => nameOf('')).to.throw('empty')
    for (const key of ['abcde', 'ééé']) expect(() => nameOf(key)).to.throw('the limit is 4')
  })
})
