/** Tests the checks and the order of writes of ViewWriter directly, on output that spans several transactions. */
import { Readable } from 'node:stream'
import { expect } from 'chai'
import { sharedController } from '../../../src/base/signals.js'
import { toKv } from '../../../src/index.js'
import type { ExtendedKV } from '../../../src/kv/extended-kv.js'
import type { AnyView } from '../../../src/mapreduce/api/views.js'
import { type Retry, ViewWriter } from '../../../src/mapreduce/view-output/view-writer.js'
import { openMemory } from '../../../src/testing/index.js'
import { declarationOf } from '../../../src/view/declaration.js'
import { collect, failureOf } from '../../integration/views/support.js'
import { withTempDirectory } from '../../support/directories.js'

describe('ViewWriter', () => {
  const once: Retry = (step) => step(sharedController().signal)
  /** More keys than one transaction holds. */
  const keys = Array.from({ length: 510 }, (_, at) => `${1000 + at}`)
  let store: Awaited<ReturnType<typeof openMemory>>
  const plain = () => store.kv.view('out/', 'text')
  const indexed = () => plain().withUniqueIndex('value', (value) => value)
  beforeEach(async () => {
    store = await openMemory()
  })
  afterEach(() => store.close())

  const writerOf = (view: AnyView, mode: 'merge' | 'replace') =>
    new ViewWriter(store.kv as ExtendedKV, toKv(view, { mode }), declarationOf(view), once)

  function write(writer: ViewWriter, pairs: readonly (readonly [string, string])[]): Promise<void> {
    const output = pairs.map(([key, value]) => ({ key: Buffer.from(`out/${key}`), value: Buffer.from(value) }))
    return withTempDirectory(async (directory) => {
      const { revision } = await store.kv.put('lock', '')
      try {
        await writer.load(Readable.from([output]), directory)
        await writer.write({ key: 'lock', revision })
      } finally {
        writer.close()
      }
    })
  }

  it('replaces the keys of every page of the view', async () => {
    await Promise.all(Array.from({ length: 2010 }, (_, at) => plain().put(`${at}`, 'old')))
    await write(writerOf(plain(), 'replace'), [['a', 'new']])
    expect(await collect(plain().keys())).to.deep.equal(['a'])
  })

  it('writes only the keys that differ or expire, among keys that interleave with those of the view', async () => {
    await Promise.all(keys.flatMap((key) => [plain().put(key, 'same'), plain().put(`${key}-obsolete`, 'same')]))
    await plain().put('1001', 'same', { ttlMs: 60_000 })
    const output = new Map([...keys.map((key) => [key, 'same'] as const), ['1002', 'same, but longer'], ['1003+', '']])
    await write(writerOf(plain(), 'replace'), [...output])
    const entries = await collect(plain().scan())
    expect(new Map(entries.map(({ key, value }) => [key, value]))).to.deep.equal(output)
    const rewritten = entries.filter(({ version }) => version > 1).map(({ key, version }) => `${key}: ${version}`)
    expect(rewritten).to.deep.equal(['1001: 3', '1002: 2'])
  })

  it('lets keys in different transactions of a merge swap their unique index keys', async () => {
    const reversed = [...keys].reverse()
    for (const values of [keys, reversed])
      await write(
        writerOf(indexed(), 'merge'),
        keys.map((key, at) => [key, values[at]!]),
      )
    expect(await collect(plain().values())).to.deep.equal(reversed)
  })

  it('finds an index that was added while the job ran, before it writes', async () => {
    const writer = writerOf(plain(), 'merge')
    await writer.checkIndexes()
    await indexed().put('a', 'old')
    expect((await failureOf(write(writer, []))).code).to.equal('INDEX_MISMATCH')
  })

  it('finds a value that is too large, before it writes', async () => {
    const writer = writerOf(plain(), 'merge')
    const limits = await writer.limits()
    writer.limits = async () => ({ ...limits, maxValueBytes: 3 })
    expect((await failureOf(write(writer, [['a', 'long']]))).message).to.include('exceeds `maxValueBytes`')
  })
})
