/** Tests which undo logs are kept, when logs are large or incomplete and when coordinators overlap. */
import { join } from 'node:path'
import { Readable } from 'node:stream'
import { expect } from 'chai'
import { systemRuntime } from '../../../src/base/runtime.js'
import type { ExtendedKV } from '../../../src/kv/extended-kv.js'
import type { Fence } from '../../../src/kv/kv.js'
import { UndoLogs } from '../../../src/mapreduce/view-output/undo-logs.js'
import { openMemory } from '../../../src/testing/index.js'
import { collect, failureOf } from '../../integration/views/support.js'
import { withTempDirectory } from '../../support/directories.js'

describe('UndoLogs', () => {
  let store: Awaited<ReturnType<typeof openMemory>>
  let logs: UndoLogs
  beforeEach(async () => {
    store = await openMemory()
    logs = new UndoLogs(store.kv as ExtendedKV, Buffer.from('out/'), (step) => step(new AbortController().signal))
  })
  afterEach(() => store.close())

  const lock = async (): Promise<Fence> => ({ key: 'lock', revision: (await store.kv.put('lock', '')).revision })
  const listed = async () => (await logs.list()).map(({ jobId }) => jobId[0]).join('')
  const storedKeys = async (part: string) =>
    (await collect(store.kv.keys({ prefix: 'quorate/undo/' }))).filter((key) => Buffer.from(key).includes(part))

  function save(digit: string, fence: Fence, bytes = 1): Promise<void> {
    const differences = Readable.from([{ key: Buffer.from('out/a'), before: Buffer.alloc(bytes), after: undefined }])
    const job = { jobId: digit.repeat(32), id: undefined, job: 'job' }
    return logs.save(differences, { ...job, runtime: systemRuntime, fence, keepMs: 60_000, maxValueBytes: 2 ** 20 })
  }

  it('keeps a large log beside small ones, until two other large ones have followed', async () => {
    const large = 65 * 2 ** 20
    const found = []
    for (const [digit, bytes] of Object.entries({ 1: large, 2: 1, 3: large, 4: large })) {
      const fence = await lock()
      await save(digit, fence, bytes)
      await logs.prune(fence)
      found.push(await listed())
    }
    expect(found).to.deep.equal(['1', '21', '321', '432'])
    const sequences = (await storedKeys('\0log/')).map((key) => /log.(\d+)/.exec(Buffer.from(key).toString())![1])
    expect(new Set(sequences).size).to.equal(3)
  })

  it('lets a replaced coordinator neither overwrite nor remove the log of its successor', async () => {
    const [stale, current] = [await lock(), await lock()]
    await save('1', current, 5)
    expect((await failureOf(save('1', stale, 9))).code).to.equal('FENCED')
    await logs.prune(current)
    expect(await storedKeys('\0log/')).to.have.length(1)
    await logs.discard('1'.repeat(32), stale)
    await withTempDirectory(async (directory) => {
      const entries = await collect((await logs.read((await logs.list())[0]!, join(directory, 'log')))!)
      expect(entries.map(({ key, value }) => [String(key), value?.length])).to.deep.equal([['out/a', 5]])
    })
  })

  it('does not read a log that lacks a piece, and ignores a key that is no header', async () => {
    await save('1', await lock(), 600_000)
    await store.kv.delete((await storedKeys('\0log/'))[1]!)
    await store.kv.put(`${Buffer.from((await storedKeys('\0job/'))[0]!)}x`, 'text')
    const [header, ...others] = await logs.list()
    expect(others).to.deep.equal([])
    await withTempDirectory(async (directory) =>
      expect(await logs.read(header!, join(directory, 'log'))).to.equal(undefined),
    )
  })
})
