/** Tests the limit on the size of a piece, which depends only on the size of a file that is one record. */
import { truncate, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { planFiles } from '../../../src/mapreduce/plan/plan-files.js'
import { failureOf } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'

describe('the plan of files', () => {
  it('refuses a record that is larger than a split may be', () =>
    withTempDirectory(async (directory) => {
      const path = join(directory, 'sparse')
      await writeFile(path, '')
      await truncate(path, 512 * 2 ** 20)
      const options = {
        records: 'whole',
        splitBytes: 1000,
        maxTasks: 10,
        signal: new AbortController().signal,
      } as const
      expect(await failureOf(planFiles([path], undefined, options, { directory }))).to.include({
        code: 'RECORD_TOO_LARGE',
      })
    }))
})
