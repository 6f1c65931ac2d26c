/** Tests that no job reaches a node of the last release that it would misread. */
import { join } from 'node:path'
import { expect } from 'chai'
import { freeAddresses } from '../../../scripts/workspace.js'
import { fromFiles, fromKv, type JobInput, type JobOutput, toArray, toKv, undoOutput } from '../../../src/index.js'
import { failureOf } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import { currentBuild, releaseCommits, releasedBuild } from '../../support/released-build.js'

describe('a cluster with a node of 0.3.0', () => {
  it('refuses URLs, `keepUndoMs` and a range to replace, and replaces and restores a whole view', async function () {
    const builds = [currentBuild, await releasedBuild(this, releaseCommits['0.3.0'])]
    await withTempDirectory(async (directory) => {
      const members = (await freeAddresses(2)).map((address, at) => ({ id: `n${at}`, address }))
      const credentials = { accessKeyId: 'dummy', secretAccessKey: 'dummy' }
      const endpoint = `http://${(await freeAddresses(1))[0]}`
      const nodes = await Promise.all(
        members.map(({ id, address }, at) =>
          builds[at]!.openNode({
            id,
            location: join(directory, id),
            transport: builds[at]!.tcp({ listen: address }),
            bootstrap: { nodes: members },
            ...(at === 0 && { jobStorage: { allow: ['s3://shop/'], endpoint, credentials } }),
          }),
        ),
      )
      try {
        const node = nodes[0]!
        const [orders, counts] = [node.kv.view('orders/'), node.kv.view('counts/')]
        await orders.put('1', { city: 'Oslo' })
        const run = (input: JobInput, output: JobOutput) =>
          node.mapReduce({ job: 'count-by', params: { column: 'city' }, input, output }).result()
        const errors = await Promise.all([
          failureOf(run(fromFiles('s3://shop/a.csv'), toArray())),
          failureOf(run(fromKv(orders), toKv(counts, { mode: 'replace', prefix: 'O' }))),
          failureOf(run(fromKv(orders), toKv(counts, { mode: 'replace', keepUndoMs: 0 }))),
        ])
        for (const error of errors) expect(error).to.include({ code: 'WRONG_PROTOCOL' })
        const { jobId } = await run(fromKv(orders), toKv(counts, { mode: 'replace' }))
        expect((await counts.get('Oslo'))?.value).to.equal(1)
        await undoOutput(counts, jobId)
        expect(await counts.count()).to.equal(0)
      } finally {
        await Promise.all(nodes.map((node) => node.close()))
      }
    })
  })
})
