/** Tests that a built-in job and an application's job of the same name are not mixed in one run. */
import { expect } from 'chai'
import { fromItems, toArray } from '../../../src/mapreduce/index.js'
import { RunnerCluster, watch } from '../support/cluster.js'

describe('a job that has the name of a built-in job', () => {
  it('runs only on the nodes that have registered it, wherever it is started', async () => {
    const jobs = { 'word-count': new URL('../../fixtures/jobs/own-word-count.js', import.meta.url) }
    const options = (number: number) => ({ jobs: number === 1 ? jobs : {} })
    const cluster = await RunnerCluster.start({ nodes: 2, workers: 1, options })
    try {
      for (const { runner } of cluster.nodes) {
        const input = fromItems(Array.from({ length: 20 }, () => 'Word'))
        const job = runner.run({ job: 'word-count', input, output: toArray(), splitBytes: 1, reducers: 2 })
        const { events } = await watch(job)
        const nodes = events.flatMap((event) => (event.type === 'task-started' ? [event.nodeId] : []))
        expect([...new Set(nodes)]).to.deep.equal(['node-1'])
        expect((await job.result()).output.pairs).to.deep.equal([['Word', 20]])
      }
    } finally {
      await cluster.close()
    }
  })
})
