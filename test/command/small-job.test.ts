/** Tests which jobs `quorate run` runs in its own process. */
import { truncate, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { isSmallJob } from '../../src/command/jobs/run.js'
import { builtInJobs } from '../../src/mapreduce/api/built-in-jobs.js'
import { fromFiles } from '../../src/mapreduce/api/input.js'
import { withTempDirectory } from '../support/directories.js'

describe('a job of quorate run', () => {
  it('needs no task process only if it is built in, and its input is known to be small', () =>
    withTempDirectory(async (directory) => {
      for (const name of ['a.txt', 'a.gz']) await writeFile(join(directory, name), '')
      await truncate(join(directory, 'a.txt'), 5 * 2 ** 20)
      const isSmall = (job: string, names: string[], flags = {}, url = builtInJobs[job]!) =>
        isSmallJob(
          { job: { name: job }, url, params: undefined, inputs: [] },
          { job, input: fromFiles(names.map((name) => join(directory, name))) },
          flags,
        )
      expect(await isSmall('sort', ['a.txt'])).to.equal(true)
      const others = [
        isSmall('sort', ['a.txt', 'a.txt']),
        isSmall('sort', ['a.gz']),
        isSmall('sort', ['*.txt']),
        isSmall('grep', ['a.txt']),
        isSmall('sort', ['a.txt'], { workers: '2' }),
        isSmall('sort', ['a.txt'], {}, new URL('file:///own/sort.js')),
      ]
      expect(await Promise.all(others)).to.deep.equal(others.map(() => false))
    }))
})
