/** Tests that a job reads every input from the store at one point in time, unless its caller declines that. */
import { expect } from 'chai'
import { fromKv, type JobInput, toArray } from '../../../src/index.js'
import { type OwnJobs, openWithJobs } from '../support/own-jobs.js'

describe('the input of a job from the store', () => {
  let own: OwnJobs
  before(async () => {
    own = await openWithJobs({
      sum: `map: ({ text }, { emit }) => emit('all', Number(text)), reduce: (key, values) => values.reduce((a, b) => a + b)`,
    })
  })
  after(() => own.close())

  /** Adds up two accounts, each in its own task. The second one changes once the job has its plan. */
  async function sumOf(input: JobInput) {
    const { kv } = own.store
    for (const key of ['accounts/a', 'accounts/b']) await kv.put(key, '10')
    const job = own.store.mapReduce({ job: 'sum', input, output: toArray(), splitBytes: 1, engine: 'inline' })
    for await (const event of job) if (event.type === 'job-started') await kv.put('accounts/b', '11')
    return (await job.result()).output.pairs[0]![1]
  }

  const inputs: Record<string, (snapshot?: false) => JobInput> = {
    'a prefix': (snapshot) => fromKv({ prefix: 'accounts/', snapshot }),
    'a range': (snapshot) => fromKv({ gte: 'accounts/a', lte: 'accounts/b', snapshot }),
    'several prefixes': (snapshot) =>
      fromKv({ a: fromKv({ prefix: 'accounts/a' }), b: fromKv({ prefix: 'accounts/b' }) }, { snapshot }),
  }
  for (const [name, inputOf] of Object.entries(inputs))
    it(`hides a later write to ${name}, except with \`snapshot: false\``, async () => {
      expect(await sumOf(inputOf())).to.equal(20)
      expect(await sumOf(inputOf(false))).to.equal(21)
    })
})
