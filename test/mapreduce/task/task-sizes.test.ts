/** Tests that the number and the memory of task processes follow the resources of the node. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { expect } from 'chai'
import { fromFiles, openLocal, toArray } from '../../../src/index.js'
import { taskSizes } from '../../../src/mapreduce/runner-options.js'
import { withTempDirectory } from '../../support/directories.js'

const mebibyte = 2 ** 20

function sizesIn(mebibytes: number, options = {}): number[] {
  const sizes = taskSizes(options, { processors: 16, memoryBytes: mebibytes * mebibyte })
  return [sizes.workers, sizes.taskHeapBytes / mebibyte, sizes.taskMemoryBytes / mebibyte]
}

describe('the default sizes of tasks', () => {
  it('give each processor a task if the memory allows it, and otherwise fewer tasks with the same heap', () => {
    expect([65_536, 8192, 4096, 2048, 1024].map((memory) => sizesIn(memory))).to.deep.equal(
      [16, 11, 5, 2, 1].map((workers) => [workers, 512, 64]),
    )
  })

  it('shrink the only task below 1 GiB, down to a minimum', () => {
    expect(sizesIn(512)).to.deep.equal([1, 227, 28])
    expect(sizesIn(64)).to.deep.equal([1, 64, 8])
  })

  it('keep the values that are set, and fit the number of tasks to them', () => {
    expect(sizesIn(2048, { taskHeapBytes: 128 * mebibyte })).to.deep.equal([5, 128, 64])
    expect(sizesIn(2048, { taskMemoryBytes: 4096 * mebibyte })).to.deep.equal([1, 512, 4096])
    for (const workers of [0, 32]) expect(sizesIn(2048, { workers })).to.deep.equal([workers, 512, 64])
  })

  it('apply to the processes of a store whose memory Node.js reports as limited', () =>
    withTempDirectory(async (directory) => {
      const [module, input] = [join(directory, 'job.mjs'), join(directory, 'input')]
      writeFileSync(input, `${'a'.repeat(2047)}\n`.repeat(4))
      writeFileSync(
        module,
        `import { defineJob } from '${new URL('../../../src/mapreduce/api/job.js', import.meta.url)}'
        const map = (_record, { emit }) => emit(process.pid + ' ' + process.execArgv, 1)
        export default defineJob({ name: 'flags', map, reduce: () => 1 })`,
      )
      const { constrainedMemory } = process
      process.constrainedMemory = () => 512 * mebibyte
      const opening = openLocal({ location: join(directory, 'data'), jobs: { flags: pathToFileURL(module) } })
      const store = await opening.finally(() => Object.assign(process, { constrainedMemory }))
      const job = store.mapReduce({ job: 'flags', input: fromFiles(input), output: toArray(), splitBytes: 2048 })
      const { output } = await job.result().finally(() => store.close())
      expect(output.pairs).to.have.length(1)
      expect(output.pairs[0]![0]).to.include('--max-old-space-size=227')
    }))
})
