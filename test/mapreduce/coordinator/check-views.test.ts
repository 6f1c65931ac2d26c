/** Tests which views a job may read if it parses the stored bytes by itself. */
import { expect } from 'chai'
import { fromKv, toArray } from '../../../src/index.js'
import { checkJob } from '../../../src/mapreduce/api/job-options.js'
import { checkViews } from '../../../src/mapreduce/coordinator/check-views.js'
import { openMemory } from '../../../src/testing/index.js'

describe('checkViews', () => {
  it('lets a job parse the lines of a text view, but neither JSON nor a binary view', async () => {
    await using store = await openMemory()
    const text = checkJob({ job: 'sort', input: fromKv(store.kv.view('a/', 'text')), output: toArray() })
    const binary = checkJob({ job: 'sort', input: fromKv(store.kv.view('a/', 'msgpack')), output: toArray() })
    checkViews(text, { parses: 'lines' })
    expect(() => checkViews(text, { parses: 'json' })).to.throw('bypass')
    expect(() => checkViews(binary, { parses: 'lines' })).to.throw('bypass')
  })
})
