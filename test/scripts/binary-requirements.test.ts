/** Tests the rule by which `npm pack` and the release check judge a binary. */
import { pathToFileURL } from 'node:url'
import { expect } from 'chai'
import { root } from '../docs/support/pages.js'

const { unportableRequirements } = await import(pathToFileURL(`${root}/scripts/binary-requirements.mjs`).href)

describe('the requirements of a binary', () => {
  it('are portable up to glibc 2.28, without further libraries', () => {
    const portable = ['libc.so.6', 'libc.so', 'libpthread.so.0', 'GLIBC_2.2.5', 'GLIBC_2.4', 'GLIBC_2.28', 'fopen']
    const others = ['GLIBC_2.29', 'GLIBC_ABI_DT_RELR', 'libstdc++.so.6', 'libcrypto.so.3']
    expect(unportableRequirements(Buffer.from(['', ...portable, ...others, ''].join('\0')))).to.deep.equal(others)
  })
})
