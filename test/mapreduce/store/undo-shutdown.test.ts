/** Tests an undo whose store shuts down. No other node would finish it. */
import { expect } from 'chai'
import { fromItems, toKv, undoOutput } from '../../../src/index.js'
import { failureOf, gate } from '../../integration/views/support.js'
import { type OwnJobs, openWithJobs } from '../support/own-jobs.js'

describe('undoOutput during a shutdown', () => {
  let own: OwnJobs
  beforeEach(async () => {
    own = await openWithJobs({})
  })
  afterEach(() => own.close())

  /** Lets a job empty a view, and returns a function that undoes the job. */
  async function prepareUndo() {
    const view = own.store.kv.view('counts/')
    await view.put('tea', 7)
    const output = toKv(view, { mode: 'replace' })
    const { jobId } = await own.store.mapReduce({ job: 'word-count', input: fromItems([]), output }).result()
    return () => undoOutput(view, jobId)
  }

  it('may finish', async () => {
    const undo = await prepareUndo()
    const results = await Promise.all([undo(), own.store.shutdown()])
    expect(results).to.deep.equal([{ restored: 1, skipped: 0 }, { finished: true }])
  })

  it('counts as unfinished at the deadline, and says that it must be repeated', async () => {
    const undo = await prepareUndo()
    const { kv } = own.store
    const transaction = kv.transaction.bind(kv)
    const [reached, released] = [gate(), gate()]
    kv.transaction = async (run, options) => {
      // Only the writes to the view are fenced.
      if (options?.fence !== undefined) {
        reached.open()
        await released.opened
      }
      return transaction(run, options)
    }
    const failure = failureOf(undo())
    await reached.opened
    const result = await own.store.shutdown({ timeoutMs: 200 }).finally(released.open)
    const { code, message } = await failure
    expect(result).to.deep.equal({ finished: false })
    expect([code, message]).to.match(/^CLOSED,.*repeat the call/)
  })
})
