/** Tests that a store in memory runs MapReduce jobs as a local store does. */
import { execFile } from 'node:child_process'
import { readdir, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { promisify } from 'node:util'
import { expect } from 'chai'
import { fromItems, fromKv, openOutput, toArray, toKv } from '../../src/index.js'
import { openMemory } from '../../src/testing/index.js'
import { failureOf } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'

async function writeStuckJob(directory: string): Promise<{ stuck: URL }> {
  const stuck = pathToFileURL(join(directory, 'stuck.mjs'))
  const definition = "{ name: 'stuck', map: () => new Promise(() => {}), reduce() {} }"
  await writeFile(
    stuck,
    `import { defineJob } from '${import.meta.resolve('quorate/mapreduce')}'\nexport default defineJob(${definition})`,
  )
  return { stuck }
}

describe('jobs in a store in memory', () => {
  for (const engine of ['threads', 'inline'] as const)
    it(`read and write views and prefixes, with the engine ${engine}`, async () => {
      await using store = await openMemory()
      await store.kv.view('orders/').put('1', { city: 'Oslo' })
      await store.kv.view('orders/').put('2', { city: 'Oslo' })
      const counts = store.kv.view('counts/')
      await counts.put('Rome', 1)
      const job = { job: 'count-by', params: { column: 'city' }, input: fromKv(store.kv.view('orders/')), engine }
      await store.mapReduce({ ...job, output: toKv(counts, { mode: 'replace' }) }).result()
      await store.mapReduce({ ...job, output: toKv({ prefix: 'cities/' }) }).result()
      expect((await Array.fromAsync(counts.scan())).map(({ key, value }) => [key, value])).to.deep.equal([['Oslo', 2]])
      expect(await (await openOutput(store.kv, 'cities/')).get('Oslo')).to.equal(2)
    })

  it('are listed and cancelled by another connection', () =>
    withTempDirectory(async (directory) => {
      await using store = await openMemory({ jobs: await writeStuckJob(directory) })
      await using other = store.connect()
      await store.kv.put('in/1', '')
      const job = store.mapReduce({ id: 'nightly', job: 'stuck', input: fromKv({ prefix: 'in/' }), output: toArray() })
      for await (const { type } of job) if (type === 'task-started') break
      await store.advance(60_000)
      expect((await other.jobs()).map(({ jobId }) => jobId)).to.deep.equal(['nightly'])
      await other.job('nightly').cancel()
      expect(await failureOf(job.result())).to.include({ code: 'JOB_CANCELLED' })
    }))

  for (const isCut of [false, true])
    it(`are cancelled when their connection closes${isCut ? ', even if it is cut off' : ''}`, () =>
      withTempDirectory(async (directory) => {
        const store = await openMemory({ jobs: await writeStuckJob(directory) })
        await store.kv.put('in/1', '')
        const output = toKv(store.kv.view('out/'), { mode: 'merge' })
        const job = store.mapReduce({ job: 'stuck', input: fromKv({ prefix: 'in/' }), output })
        for await (const { type } of job) if (type === 'task-started') break
        if (isCut) store.disconnect()
        await store.close()
        expect(await failureOf(job.result())).to.include({ code: 'JOB_CANCELLED' })
        expect(() => store.mapReduce({ job: 'stuck', input: fromItems([]), output })).to.throw('closed')
      }))

  it('need valid options', async () => {
    expect(await failureOf(openMemory({ jobs: { sum: './sum.js' as never } }))).to.include({ code: 'INVALID_JOB' })
  })

  for (const ending of ['', 'await store.close()'])
    it(`keep a script alive only until they end, and leave no files ${ending ? 'after' : 'without'} close`, () =>
      withTempDirectory(async (directory) => {
        const script = `import { fromItems, toArray } from '${import.meta.resolve('quorate')}'
          import { openMemory } from '${import.meta.resolve('quorate/testing')}'
          const store = await openMemory()
          const job = store.mapReduce({ job: 'word-count', input: fromItems(['a a']), output: toArray() })
          console.log(String((await job.result()).output.pairs))
          ${ending}`
        const env = { ...process.env, TMPDIR: directory }
        const { stdout } = await promisify(execFile)(process.execPath, ['--input-type=module', '-e', script], { env })
        expect([stdout, await readdir(directory)]).to.deep.equal(['a,2\n', []])
      }))
})
