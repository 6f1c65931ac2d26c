/** Tests that the size of the input chooses the number of tasks, and that a run keeps that number wherever it goes. */
import { expect } from 'chai'
import { fromItems, fromJob, fromKv, type JobOptions, toArray } from '../../../src/index.js'
import { type OwnJobs, openWithJobs } from '../support/own-jobs.js'

describe('the number of tasks', () => {
  let own: OwnJobs
  before(async () => {
    const processes = `map: (_record, { emit }) => emit('all', process.pid),
      reduce: (_key, ids) => new Set([...ids, process.pid]).size`
    own = await openWithJobs({ processes }, 'defineJob', { workers: 2 })
    for (const key of ['a', 'b', 'c']) await own.store.kv.put(`small/${key}`, 'tea')
    for (let key = 10; key < 50; key++) await own.store.kv.put(`large/${key}`, 'tea '.repeat(10_000))
  })
  after(() => own.close())
  const items = (length: number) => ({ input: fromItems(Array(length).fill('tea')), splitBytes: 1 })

  for (const engine of ['threads', 'inline'] as const)
    it(`follows the input, unless the caller names it, with the engine ${engine}`, async () => {
      const tasksOf = async (options: Pick<JobOptions, 'input'> & Partial<JobOptions>) => {
        const { stats } = await own.store
          .mapReduce({ job: 'word-count', output: toArray(), engine, ...options })
          .result()
        expect(stats.attempts).to.equal(stats.maps + stats.reducers)
        return [stats.maps, stats.reducers]
      }
      const small = fromKv({ prefix: 'small/' })
      expect(await tasksOf({ input: small })).to.deep.equal([1, 1])
      expect(await tasksOf({ input: small, reducers: 8 })).to.deep.equal([1, 8])
      expect(await tasksOf({ input: small, splitBytes: 1 })).to.deep.equal([3, 3])
      expect(await tasksOf({ input: fromKv({ prefix: 'none/' }) })).to.deep.equal([0, 1])
      expect((await tasksOf({ input: fromKv({ prefix: 'large/' }) }))[1]).to.equal(8)
      expect(await tasksOf(items(20))).to.deep.equal([20, 8])
      expect(await tasksOf({ input: fromJob({ job: 'word-count', input: small }) })).to.deep.equal([2, 1])
      expect(await tasksOf({ input: fromJob({ job: 'word-count', input: small, reducers: 3 }) })).to.deep.equal([4, 3])
    })

  it('lets one process run a small job', async () => {
    const job = own.store.mapReduce({ job: 'processes', input: fromKv({ prefix: 'small/' }), output: toArray() })
    expect((await job.result()).output.pairs).to.deep.equal([['all', 1]])
  })
})
