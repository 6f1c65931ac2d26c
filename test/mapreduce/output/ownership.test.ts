/** Tests that jobs delete only what a job wrote. Each test has a temporary directory as its working directory. */

import { existsSync } from 'node:fs'
import { chmod, mkdir, mkdtemp, readdir, readFile, rename, rm, stat, symlink, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { expect } from 'chai'
import { systemRuntime } from '../../../src/base/runtime.js'
import { fromItems, fromKv, openLocal, openOutput, toArray, toFolder, toKv } from '../../../src/index.js'
import type { JobOutput } from '../../../src/mapreduce/api/output.js'
import { DirectorySink } from '../../../src/mapreduce/output/directory-sink.js'
import { sweepGenerations } from '../../../src/mapreduce/output/generations.js'
import { OutputLock } from '../../../src/mapreduce/output/output-lock.js'
import { HadoopSink } from '../../../src/spark/hadoop-sink.js'
import { failureOf } from '../../support/conditions.js'
import { withWarnings } from '../../support/warnings.js'

describe('what a job may delete', () => {
  const original = process.cwd()
  const id = 'a'.repeat(32)
  const job = { job: 'word-count', engine: 'inline', reducers: 1 } as const
  let root: string
  let store: Awaited<ReturnType<typeof openLocal>>

  beforeEach(async () => {
    root = await mkdtemp(join(tmpdir(), 'quorate-test-'))
    process.chdir(root)
    store = await openLocal({ location: 'data/db', temporaryFolder: 'scratch', workers: 1 })
  })
  afterEach(async () => {
    await store.close()
    process.chdir(original)
    await rm(root, { recursive: true })
  })

  /** Calls `meanwhile` when the job reads its input. */
  function run(output: JobOutput, meanwhile: () => unknown = () => {}) {
    async function* items() {
      await meanwhile()
      yield 'new'
    }
    return store.mapReduce({ ...job, input: fromItems(items()), output }).result()
  }

  async function expectRefusal(output: JobOutput, text: string, code = 'OUTPUT_EXISTS'): Promise<void> {
    let hasStarted = false
    const error = await run(output, () => (hasStarted = true)).catch((thrown) => thrown)
    expect(error).to.include({ code }).and.have.property('message').that.includes(text)
    expect(hasStarted).to.equal(false)
  }

  async function write(path: string, content = 'mine'): Promise<void> {
    await mkdir(dirname(path), { recursive: true })
    await writeFile(path, content)
  }

  const over = (path: string) => toFolder(path, { overwrite: true })

  it('refuses a data directory, its parent, its database and links to them', async () => {
    await symlink('data', 'link')
    for (const path of ['data', 'data/db', 'data/db/local', 'link', 'link/db'])
      await expectRefusal(over(path), "is not part of a job's output")
    expect(await readdir('data/db/local')).to.include('CURRENT')
  })

  it('refuses a new path that a store would clear, and accepts one beside it', async () => {
    await symlink('data/db/quorate-copies', 'dangling')
    for (const path of [
      'data/db/local/copy',
      'data/db/log',
      'data/db/log/out',
      'dangling/out',
      'scratch/quorate-jobs/node-a/out',
    ])
      await expectRefusal(toFolder(path), 'is reserved', 'INVALID_ARGUMENT')
    await run(toFolder('data/db/report'))
  })

  it('refuses the working directory, even if it is empty or an output', async () => {
    await run(toFolder('out'))
    await mkdir('empty')
    await symlink('.', 'root')
    for (const name of ['out', 'empty']) {
      process.chdir(join(root, name))
      for (const output of [toFolder('.'), over('.'), over(`../root/${name}`)])
        await expectRefusal(output, 'is the working directory')
      // A local URL is refused before any request is sent to Spark, so no channel is needed.
      const sink = new HadoopSink(undefined as never, toFolder(`file://${process.cwd()}`), {
        name,
        id,
        directory: root,
      })
      expect(await sink.prepare().catch((error) => error)).to.include({ code: 'OUTPUT_EXISTS' })
    }
  })

  it("refuses a file, another program's output, and links that form a cycle", async () => {
    await write('hadoop/_SUCCESS', '')
    await write('hadoop/part-00000')
    await expectRefusal(over('hadoop'), "is not part of a job's output")
    await symlink('missing/../cycle', 'cycle')
    for (const path of ['hadoop/part-00000', 'cycle']) await expectRefusal(over(path), 'is not a directory')
  })

  for (const added of ['.store/notes.txt', 'part-00007', 'collected-1/notes.txt'])
    it(`keeps an output to which ${added} is added during or before the job`, async () => {
      await run(toFolder('out'))
      const error = await run(over('out'), () => write(`out/${added}`)).catch((thrown) => thrown)
      expect(error).to.include({ code: 'OUTPUT_EXISTS' })
      await expectRefusal(over('out'), `"${added.split('/')[0]}"`)
      expect(await readFile(`out/${added}`, 'utf8')).to.equal('mine')
      expect(await readdir('.')).to.have.members(['data', 'out', 'scratch'])
    })

  it('keeps hidden files in the directory, with or without an earlier output', async () => {
    for (const name of ['.gitkeep', '.DS_Store']) {
      await write(`out/${name}`)
      await chmod('out', 0o700)
      await expectRefusal(toFolder('out'), 'set `overwrite`')
      expect((await run(over('out'))).warnings).to.deep.equal([])
      expect((await stat('out')).mode & 0o777).to.equal(0o700)
    }
    expect(await readdir('out')).to.have.members(['.gitkeep', '.DS_Store', '_SUCCESS', 'part-00000'])
    expect(await readdir('.')).to.have.members(['data', 'out', 'scratch'])
  })

  for (const engine of ['inline', 'threads'] as const) {
    const runOn = (output: JobOutput, input = fromItems(['new'])) =>
      store.mapReduce({ ...job, engine, input, output }).result()

    it(`moves other files out of an output that it replaces, and says where they are (${engine})`, async () => {
      await run(toFolder('out'))
      await rename('out/part-00000', 'out/part-00000.txt')
      const { jobId, warnings } = await runOn(over('out'))
      expect(await readdir('out')).to.have.members(['_SUCCESS', 'part-00000'])
      expect(await readdir(`.out.${jobId}.old`)).to.deep.equal(['part-00000.txt'])
      expect(warnings.join()).to.include(`.out.${jobId}.old`)
    })

    it(`neither writes nor reads an output beside other keys (${engine})`, async () => {
      for (const prefix of ['top1', 'top2']) expect((await runOn(toKv({ prefix }))).warnings).to.deep.equal([])
      await store.kv.put('top1-title', 'mine')
      const before = await Array.fromAsync(store.kv.scan({ prefix: 'top' }))
      for (const prefix of ['top', 'top1', 'top1-'])
        expect(await failureOf(runOn(toKv({ prefix, overwrite: true })))).to.match(/^OutputExistsError.*"top1-title"/)
      expect(await Array.fromAsync(store.kv.scan({ prefix: 'top' }))).to.deep.equal(before)
      expect(await (await openOutput(store.kv, 'top1')).get('new')).to.equal(1)
      expect(await failureOf(runOn(toArray(), fromKv({ prefix: 'top1' })))).to.match(/other keys, such as "top1-title"/)
      expect((await runOn(toArray(), fromKv({ prefix: 'top2' }))).warnings).to.deep.equal([])
    })
  }

  it('warns of a path in the directory of a database that leaves it alone', () =>
    withWarnings('QUORATE_DIRECTORY', async (messages) => {
      await run(toFolder('data/db/local/report'))
      expect(messages[0]).to.include('report')
    }))

  it('keeps a foreign file in an output that a crashed job had renamed away', async () => {
    await run(toFolder('out'))
    await rename('out', `.out.${id}.old`)
    await write(`.out.${id}.old/notes.txt`)
    await run(toFolder('out'))
    for (const path of [`.out.${id}.old/.moved`, `.out.${id}.old/.both`, 'out/.both']) await write(path)
    await new DirectorySink(over('out'), { name: 'test', id, directory: 'job', epoch: 2 }).prepare()
    expect(await readdir(`.out.${id}.old`)).to.have.members(['notes.txt', '.both'])
    expect(await readdir('out')).to.include('.moved')
  })

  it('fills an empty directory, and replaces an output that has checksums of Hadoop', async () => {
    await mkdir('out')
    await run(toFolder('out'))
    for (const name of ['.part-00000.crc', '._SUCCESS.crc', 'collected-0-2']) await write(`out/${name}`, '')
    await run(over('out'))
    expect(await readFile('out/part-00000', 'utf8')).to.include('new 1')
    expect(await readdir('out')).to.have.members(['_SUCCESS', 'part-00000'])
    expect(await readdir('.')).to.have.members(['data', 'out', 'scratch'])
  })

  const avatar = `users/data/${id}/avatar`

  it("refuses a prefix that holds an application's key that a sweep would delete", async () => {
    await store.kv.put(avatar, 'mine')
    for (const overwrite of [false, true]) await expectRefusal(toKv({ prefix: 'users/', overwrite }), avatar)
    expect(await store.kv.count({ prefix: 'users/' })).to.equal(1)
  })

  it('refuses a prefix that the application has used since a job failed there', async () => {
    const output = toKv({ prefix: 'users/' })
    await run(output, () => Promise.reject(new Error('no input'))).catch(() => {})
    for (const key of ['users/zoe', avatar]) await store.kv.put(key, 'mine')
    await expectRefusal(output, 'users/zoe')
  })

  it('refuses a prefix with any key of the application, even one that resembles its own', async () => {
    for (const name of ['ada', 'manifest', 'blocks/x', 'data/x', `data/${'x'.repeat(32)}/y`, `data/${id}a`]) {
      await store.kv.put(`out/${name}`, 'mine')
      await expectRefusal(toKv({ prefix: 'out/', overwrite: true }), `out/${name}`)
      expect(await store.kv.clear({ prefix: 'out/' })).to.equal(1)
    }
  })

  it('sweeps neither the visible generation nor the one that another job is writing', async () => {
    const { kv } = store
    const { signal } = new AbortController()
    await run(toKv({ prefix: 'out/' }))
    const timing = { renewMs: 60_000, expiryMs: 60_000 }
    const options = { kv, prefix: 'out/', generation: id, nodeId: 'b', job: 'other', runtime: systemRuntime, timing }
    await (await OutputLock.take(options, true, signal)).leave()
    await kv.put(`out/data/${id}/key`, '')
    await sweepGenerations(kv, 'out/', signal)
    expect(await kv.count({ prefix: 'out/data/' })).to.equal(2)
  })

  it('keeps its files when another store opens and closes with the same temporaryFolder', async () => {
    await run(toFolder('out'), async () => (await openLocal({ location: 'other', temporaryFolder: 'scratch' })).close())
    expect(await readFile('out/part-00000', 'utf8')).to.equal('new 1\n')
  })

  it('cleans up after a job that crashed in the temporary directory of an earlier release', async () => {
    await write(`former/quorate-jobs/node-local/coordinated/${id}/output-folder-1`, join(root, 'out'))
    await write(`.out.${id}.tmp/part-00000`)
    await (await openLocal({ location: 'other', temporaryFolder: 'former' })).close()
    expect([existsSync(`.out.${id}.tmp`), await readdir('former')]).to.deep.equal([false, []])
  })
})
