/** Tests who may take and remove the lock of a view and the staged output, when jobs and coordinators overlap. */
import { readFile, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { expect } from 'chai'
import { fromItems, fromKv, type JobInput, toKv } from '../../../src/index.js'
import type { ExtendedKV } from '../../../src/kv/extended-kv.js'
import { checkJob } from '../../../src/mapreduce/api/job-options.js'
import { specMessage } from '../../../src/mapreduce/protocol/record-messages.js'
import { type JobRecord, recordKey } from '../../../src/mapreduce/record/job-record.js'
import { specOf } from '../../../src/mapreduce/record/job-spec.js'
import { StagingArea } from '../../../src/mapreduce/view-output/staging-area.js'
import type { Retry } from '../../../src/mapreduce/view-output/view-writer.js'
import { openMemory } from '../../../src/testing/index.js'
import { failureOf } from '../../integration/views/support.js'
import { withTempDirectory } from '../../support/directories.js'

describe('StagingArea', () => {
  const { signal } = new AbortController()
  const once: Retry = (step) => step(signal)
  const info = { bytes: 5, pairs: 1, checksum: 1 }
  let store: Awaited<ReturnType<typeof openMemory>>
  let first: StagingArea
  const output = () => toKv(store.kv.view('out/'), { mode: 'merge' })
  const areaOf = (jobId: string, record?: JobRecord) => new StagingArea(store.kv as ExtendedKV, output(), jobId, record)
  const countKeys = () => store.kv.count({ prefix: 'quorate/job/view/' })
  const download = () =>
    withTempDirectory(async (directory) => {
      await areaOf('first').download(0, info, join(directory, 'part'), once)
      return readFile(join(directory, 'part'), 'utf8')
    })

  beforeEach(async () => {
    store = await openMemory()
    first = areaOf('first')
    await first.lock(signal)
    await withTempDirectory(async (directory) => {
      await writeFile(join(directory, 'part'), 'abcde')
      await first.upload(0, info, join(directory, 'part'), 2, once)
    })
  })
  afterEach(() => store.close())

  it('leaves the parts to a later coordinator, and fences off the earlier one', async () => {
    await areaOf('first').lock(signal)
    await first.remove()
    expect([await countKeys(), await download()]).to.deep.equal([4, 'abcde'])
    await failureOf(store.kv.put('out/a', '1', { fence: first.fence }))
  })

  it('lets any coordinator of the job remove the keys once the view is written', async () => {
    const record = { commit: 'written' } as JobRecord
    await areaOf('second', record).remove()
    expect(await countKeys()).to.equal(4)
    await areaOf('first', record).remove()
    expect(await countKeys()).to.equal(0)
  })

  it('removes the parts of a job that has no record', async () => {
    await areaOf('second').lock(signal)
    expect((await failureOf(download())).message).to.include('was deleted')
  })

  it('takes the lock of a job without a coordinator only if no node can continue that job', async () => {
    const record = (input: JobInput) => {
      const spec = specOf(checkJob({ job: 'word-count', input, output: output() }))
      return store.kv.put(recordKey('first', 'options'), specMessage.encode(spec))
    }
    await record(fromKv({ prefix: 'in/' }))
    expect((await failureOf(areaOf('second').lock(signal))).code).to.equal('OUTPUT_EXISTS')
    await record(fromItems(['a']))
    await areaOf('second').lock(signal)
    expect(await countKeys()).to.equal(1)
  })
})
