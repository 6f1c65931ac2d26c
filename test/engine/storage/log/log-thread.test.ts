/** Tests the files of a Raft log that is written on a thread of its own. */
import { randomBytes } from 'node:crypto'
import { readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { ClosedError } from '../../../../src/base/errors.js'
import { diskFiles } from '../../../../src/engine/storage/log/disk-files.js'
import { blockBytes } from '../../../../src/engine/storage/log/log-files.js'
import { LogThread } from '../../../../src/engine/storage/log/log-thread.js'
import { dataBytes } from '../../../../src/engine/storage/log/log-thread-memory.js'
import { failureOf } from '../../../support/conditions.js'
import { withTempDirectory } from '../../../support/directories.js'

describe('the thread of the log', () => {
  let thread: LogThread
  beforeEach(() => {
    thread = new LogThread()
  })
  afterEach(() => thread.stop())

  it('writes more than its shared memory holds, while it fills another file', () =>
    withTempDirectory(async (directory) => {
      const files = diskFiles(directory, thread)
      await files.create(1, blockBytes)
      const file = await files.open(1)
      const bytes = randomBytes(2 * dataBytes + blockBytes)
      await Promise.all([files.create(2, 100 * blockBytes), file.write(bytes, blockBytes), files.sync(), file.close()])
      const [written, filled] = await Promise.all([1, 2].map((id) => readFile(join(directory, `segment-${id}`))))
      expect(written!.equals(Buffer.concat([Buffer.alloc(blockBytes), bytes]))).to.equal(true)
      expect(filled!.equals(Buffer.alloc(100 * blockBytes))).to.equal(true)
      expect(await failureOf(file.write(bytes, 0))).to.be.instanceOf(ClosedError)
    }))

  it('rejects with the system error, and keeps working', () =>
    withTempDirectory(async (directory) => {
      const files = diskFiles(directory, thread)
      const [error] = await Promise.all([failureOf(files.open(1)), files.create(2, blockBytes)])
      expect(error)
        .to.be.instanceOf(Error)
        .and.include({ code: 'ENOENT', path: join(directory, 'segment-1') })
      expect(await files.list()).to.deep.equal([{ id: 2, bytes: blockBytes }])
    }))

  it('rejects waiting and later calls when it has ended', async () => {
    const stopped = thread.stop()
    expect(await failureOf(thread.started())).to.be.instanceOf(ClosedError)
    await stopped
    expect(await failureOf(thread.started())).to.be.instanceOf(ClosedError)
  })
})
