/** Tests which keys a job changes in a view: only its differences, and none if it has no output. */
import { decode, encode } from '@msgpack/msgpack'
import { expect } from 'chai'
import { fromItems, fromKv, type JobOutput, openOutput, toKv } from '../../../src/index.js'
import { checkJob } from '../../../src/mapreduce/api/job-options.js'
import { specMessage } from '../../../src/mapreduce/protocol/record-messages.js'
import { jobOf, specOf } from '../../../src/mapreduce/record/job-spec.js'
import { collect, failureOf } from '../../integration/views/support.js'
import { type OwnJobs, openWithJobs } from '../support/own-jobs.js'

const copy = `map: ({ text }, { emit }) => emit(...JSON.parse(text)), reduce: (key, [value]) => value`

describe('the changes that a job makes', () => {
  let own: OwnJobs
  before(async () => {
    own = await openWithJobs({
      copy,
      indexed: `${copy}, writes: (kv) => kv.view('any/').withUniqueIndex('value', (value) => value)`,
    })
  })
  after(() => own.close())

  function write(output: JobOutput, pairs: Record<string, unknown>) {
    const input = fromItems(Object.entries(pairs).map((pair) => JSON.stringify(pair)))
    return own.store.mapReduce({ job: 'copy', engine: 'inline', input, output }).result()
  }

  for (const mode of ['replace', 'merge'] as const) {
    it(`reports only the differences of a ${mode} to a watch`, async () => {
      const view = own.store.kv.view(`watched-${mode}/`)
      const pairs = Object.fromEntries(Array.from({ length: 1200 }, (_, at) => [`${1000 + at}`, at]))
      await write(toKv(view, { mode }), { ...pairs, obsolete: 0 })
      const watch = view.watch()
      await watch.ready
      const next = { ...pairs, 1001: 'changed', '1700+': 'added', 2199: 'changed' }
      expect((await write(toKv(view, { mode }), next)).output).to.deep.equal({ kind: 'view', pairs: 1201 })
      await view.put('end', 0)
      const events: string[] = []
      for await (const event of watch) {
        if (!('key' in event) || event.key === 'end') break
        events.push(`${event.type} ${event.key}`)
      }
      const deleted = mode === 'replace' ? ['delete obsolete'] : []
      expect(events.sort()).to.deep.equal([...deleted, 'put 1001', 'put 1700+', 'put 2199'])
    })

    it(`makes an equal value permanent in a ${mode}, with its index entries`, async () => {
      const { kv } = own.store
      const view = kv.view<number>(`expiring-${mode}/`).withUniqueIndex('value', (value) => value)
      await view.buildIndexes()
      await view.put('timed', 1, { ttlMs: 60_000 })
      await using lease = kv.lease({ ttlMs: 60_000 })
      await view.put('leased', 2, { lease })
      await view.put('permanent', 3)
      const input = fromItems(['["timed",1]', '["leased",2]', '["permanent",3]'])
      await own.store.mapReduce({ job: 'indexed', engine: 'inline', input, output: toKv(view, { mode }) }).result()
      expect((await collect(view.scan())).map(({ version }) => version)).to.deep.equal([2, 1, 2])
      for (const prefix of [view.prefix, `quorate/index/${view.prefix}`])
        for await (const key of kv.keys({ prefix })) expect(await kv.ttlMs(key)).to.equal(Number.POSITIVE_INFINITY)
      expect(await view.indexes.value.count()).to.equal(3)
    })
  }

  it('keeps no earlier value of a view anywhere in the store', async () => {
    const view = own.store.kv.view('private/')
    for (const ada of ['first secret', 'second secret']) await write(toKv(view, { mode: 'replace' }), { ada })
    await view.destroy()
    for await (const { value } of own.store.kv.scan()) expect(Buffer.from(value).includes('secret')).to.equal(false)
  })

  it('empties a view or its range only with `allowEmpty`', async () => {
    const view = own.store.kv.view('emptied/')
    await write(toKv(view, { mode: 'replace' }), {})
    await write(toKv(view, { mode: 'replace' }), { a: 1, b: 2 })
    await write(toKv(view, { mode: 'merge' }), {})
    await write(toKv(view, { mode: 'replace', prefix: 'c' }), {})
    for (const range of [{}, { prefix: 'b' }]) {
      const { code, message } = await failureOf(write(toKv(view, { mode: 'replace', ...range }), {}))
      expect(code).to.equal('OUTPUT_FAILED')
      expect(message)
        .to.include(`"emptied/${range.prefix ?? 'a'}"`)
        .and.to.match(/allowEmpty: true.*The view is unchanged/)
    }
    expect(await view.count()).to.equal(2)
    await write(toKv(view, { mode: 'replace', prefix: 'b', allowEmpty: true }), {})
    expect(await collect(view.keys())).to.deep.equal(['a'])
  })

  it('empties the output at a prefix only with `allowEmpty`', async () => {
    const target = { prefix: 'output/', overwrite: true }
    const stored = async () => collect((await openOutput(own.store.kv, 'output/')).scan())
    for (const pairs of [{}, {}, { a: 1 }]) await write(toKv(target), pairs)
    expect(await failureOf(write(toKv(target), {}))).to.match(
      /would replace an output that has pairs.*allowEmpty: true/,
    )
    expect(await stored()).to.deep.equal([['a', 1]])
    await write(toKv({ ...target, allowEmpty: true }), {})
    expect(await stored()).to.deep.equal([])
  })

  const recordOf = (output: JobOutput) => specOf(checkJob({ job: 'copy', input: fromKv({ prefix: 'in/' }), output }))

  it('passes `allowEmpty` to the node that takes the job over', () => {
    const view = own.store.kv.view('moved/')
    for (const output of [toKv(view, { mode: 'replace', allowEmpty: true }), toKv({ prefix: 'o/', allowEmpty: true })])
      expect(jobOf(specMessage.decode(specMessage.encode(recordOf(output)))).output).to.include({ allowEmpty: true })
  })

  it('reads the record of a job that asked 0.4.0 for an undo log', () => {
    const output = toKv(own.store.kv.view('moved/'), { mode: 'replace' })
    const wire = decode(specMessage.encode(recordOf(output))) as unknown[]
    // The output is the eighth field. Its own fields ended with the range and `keepUndoMs`.
    const [, fields] = wire[7] as [number, unknown[]]
    fields.push(null, 60_000)
    expect(jobOf(specMessage.decode(encode(wire))).output)
      .to.include({ mode: 'replace' })
      .and.not.to.have.property('allowEmpty')
  })
})
