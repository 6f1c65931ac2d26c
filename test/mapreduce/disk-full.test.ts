/** Tests that a job that runs out of disk space fails with an error that names the full directory. */

import { join, resolve } from 'node:path'
import { expect } from 'chai'
import { type FolderOutput, fromItems, type JobFailedError, toFolder } from '../../src/mapreduce/index.js'
import { SmallDisk } from '../processes/support/small-disk.js'
import { failureOf } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'
import { notRun } from '../support/not-run.js'
import { Reaper } from '../support/reaper.js'
import { RunnerCluster } from './support/cluster.js'

const megabyte = 1024 * 1024

describe('a job on a full disk', () => {
  /** Eight megabytes of input that no reduce makes smaller. */
  const input = fromItems(Array.from({ length: 160 }, (_, at) => `${at}${'x'.repeat(megabyte / 20)}`))

  const run = (temporaryFolder: string, output: FolderOutput) =>
    withTempDirectory(async (other) => {
      const options = () => ({ temporaryFolder: resolve(other, temporaryFolder), taskMemoryBytes: megabyte })
      const cluster = await RunnerCluster.start({ nodes: 1, options })
      const job = { job: 'concatenate', input, output, reducers: 1, maxAttempts: 1 }
      const error = await failureOf(cluster.first.runner.run(job).result())
      await cluster.close()
      return error as JobFailedError | undefined
    })

  it('names the task directory or the output directory in its error', function () {
    return withTempDirectory(async (directory) => {
      const reaper = new Reaper()
      const disk = join(directory, 'disk')
      const small = await SmallDisk.mount(disk, 2 * megabyte, reaper)
      try {
        if (small === null) notRun(this, 'no permission to mount a file system')
        const tasks = await run(disk, toFolder(join(directory, 'out')))
        expect(tasks?.message.includes(`the temporary directory ${disk}`), tasks?.message.slice(-500)).to.equal(true)
        const output = await run('temporary', toFolder(join(disk, 'out')))
        expect(output?.message.includes(`the output ${disk}`), output?.message.slice(-500)).to.equal(true)
        expect(output?.code).to.equal('OUTPUT_FAILED')
      } finally {
        await small?.close()
        await reaper.end()
      }
    })
  })
})
