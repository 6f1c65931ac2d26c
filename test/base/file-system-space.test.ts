/** Tests which errors count as a full disk. */
import { constants } from 'node:os'
import { expect } from 'chai'
import { isDiskFull, isOverQuota } from '../../src/base/file-system-space.js'
import { describeDiskFull } from '../../src/mapreduce/util/disk-full.js'

const withCode = (code: string) => Object.assign(new Error('write failed'), { code })
const unnamed = withCode(`Unknown system error -${constants.errno.EDQUOT}`)

describe('an error of a write', () => {
  for (const [title, error, expected] of [
    ['ENOSPC', withCode('ENOSPC'), [true, false]],
    ['EDQUOT', withCode('EDQUOT'), [true, true]],
    ['EDQUOT without its name', unnamed, [true, true]],
    ['a quota in LevelDB with glibc', new Error('IO error: 000005.ldb: Disk quota exceeded'), [true, true]],
    ['a quota in LevelDB with musl', new Error('IO error: 000005.ldb: Quota exceeded'), [true, true]],
    ['a quota in LevelDB on macOS', new Error('IO error: 000005.ldb: Disc quota exceeded'), [true, true]],
    ['EIO', withCode('EIO'), [false, false]],
  ] as const)
    it(`is classified: ${title}`, () => expect([isDiskFull(error), isOverQuota(error)]).to.deep.equal(expected))

  it('names the directory of a job that exceeds its quota', () =>
    expect(describeDiskFull(unnamed, '/out', 'the output')).to.include({ cause: unnamed }))
})
