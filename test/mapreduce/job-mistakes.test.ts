/** Tests common mistakes and surprises in complete jobs. Each one either gives the right result or is reported. */
import { execFileSync, spawn } from 'node:child_process'
import { appendFile, lstat, mkdir, readdir, readFile, symlink, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { Readable } from 'node:stream'
import { pathToFileURL } from 'node:url'
import { expect } from 'chai'
import type { QuorateError } from '../../src/base/errors.js'
import { RecordReader } from '../../src/mapreduce/formats/entries.js'
import {
  fromFiles,
  fromItems,
  fromKv,
  type JobInput,
  type JobOptions,
  toArray,
  toFolder,
  toKv,
} from '../../src/mapreduce/index.js'
import { failureOf as jobFailureOf } from '../../src/mapreduce/plan/input-position.js'
import { planFiles } from '../../src/mapreduce/plan/plan-files.js'
import { failureOf } from '../support/conditions.js'
import { RunnerCluster } from './support/cluster.js'

const library = new URL('../../src/mapreduce/index.js', import.meta.url).href
const count = 'reduce: (key, values) => [...values].length'
const modules: Readonly<Record<string, string>> = {
  'lines.mjs': `map({ text }, { emit }) { emit(text, 1) }, ${count}`,
  'pairs.mjs': `map({ key, text }, { emit }) { emit(key, text) }, reduce: (key, [text]) => text`,
  'late.mjs': `map({ text }, { emit }) { setTimeout(() => emit(text, 1), 30) }, ${count}`,
  'odd.mjs': `map({ text }, { emit }) { emit(text, 1) }, streamValues: true,
    reduce: (key, values) => ({ values, nan: { sum: Number.NaN }, later: { then: (give) => give(7) } })[key]`,
  'mute.mjs': `map({ text }, { emit }) { emit(text, 1) }, combine(left, right) { left + right }, ${count}`,
  'yielding.mjs': `*map({ text }) { yield [text, 1] }, ${count}`,
  'partly.mjs': `map({ text }, { emit }) {
    for (const word of text.split(' ')) {
      if (word === 'bad') throw new RangeError('too bad')
      emit(word, 1)
    }
  }, ${count}`,
  'names.mjs': `input: 'json', map({ value }, { emit }) { emit(value.name, 1) }, ${count}`,
  'infinite.mjs': `map({ text }, { emit, counter }) {
    const { isFinite } = Number
    Number.isFinite = () => true
    counter('c').add(Infinity)
    Number.isFinite = isFinite
  }, ${count}`,
  'fussy.mjs': `map({ text }, { emit }) { if (text.includes('bad')) throw new RangeError('too bad') }, ${count}`,
  'gated.mjs': `async map({ text }, { emit }) {
    const { existsSync } = await import('node:fs')
    while (!existsSync(text)) await new Promise((resolve) => setTimeout(resolve, 5))
    emit('done', 1)
  }, ${count}`,
  'typed.ts': `map({ text }: { text: string }, { emit }) { emit(Kind.Word + word(text), 1) }, ${count}`,
}

describe('mistakes and edge cases in jobs', () => {
  let cluster: RunnerCluster
  let directory: string

  before(async () => {
    const jobs: Record<string, URL> = {}
    cluster = await RunnerCluster.start({ nodes: 0, workers: 1, options: () => ({ jobs }) })
    directory = cluster.directory
    await writeFile(join(directory, 'word.ts'), 'export const word = (text: string): string => text.trim()\n')
    for (const [file, functions] of Object.entries(modules)) {
      const name = file.split('.')[0] as string
      const start = file.endsWith('.ts') ? "import { word } from './word.js'\nenum Kind { Word = 'word ' }\n" : ''
      const text = `import { defineJob } from '${library}'\n${start}export default defineJob({ name: '${name}', ${functions} })\n`
      await writeFile(join(directory, file), text)
      jobs[name] = pathToFileURL(join(directory, file))
    }
    const compiled = `Object.defineProperty(exports, '__esModule', { value: true })
      exports.default = require('${new URL(library).pathname}').defineJob({ name: 'compiled', ${modules['lines.mjs']} })`
    await writeFile(join(directory, 'compiled.cjs'), compiled)
    jobs.compiled = pathToFileURL(join(directory, 'compiled.cjs'))
    await cluster.add()
  })
  after(() => cluster.close())

  const start = (job: string, input: JobInput, more: Partial<JobOptions> = {}) =>
    cluster.first.runner.run({ job, input, output: toArray(), reducers: 1, maxAttempts: 1, ...more })
  const pairsOf = async (job: string, input: JobInput): Promise<unknown> => {
    const { output } = await start(job, input).result()
    return 'pairs' in output ? output.pairs : undefined
  }
  const errorOf = (job: string, input: JobInput): Promise<QuorateError> =>
    start(job, input)
      .result()
      .then(
        () => expect.fail('it succeeded'),
        (error: QuorateError) => error,
      )

  it('an emit from unawaited code fails only its own job', async () => {
    const error = await errorOf('late', fromItems(['a']))
    expect(error.message).to.include('emit was called after the function had returned')
    expect((error.cause as QuorateError).code).to.equal('LATE_EMIT')
    expect(await pairsOf('lines', fromItems(['a']))).to.deep.equal([['a', 1]])
  })

  it('§4.6: bad records are skipped up to a limit, together with the pairs that they emitted', async () => {
    const items = fromItems(['a', 'half bad', 'b', 'worse bad'])
    for (const engine of ['threads', 'inline'] as const) {
      const { output, counters, warnings } = await start('partly', items, { skipBadRecords: 2, engine }).result()
      expect('pairs' in output && output.pairs).to.deep.equal([
        ['a', 1],
        ['b', 1],
      ])
      expect(counters).to.deep.equal({ 'skipped records': 2 })
      expect(warnings).to.deep.equal(['Skipped 1: "half bad": too bad', 'Skipped 3: "worse bad": too bad'])
      // No single split exceeds the limit, only the job as a whole.
      const tooMany = start('partly', items, { skipBadRecords: 1, engine, splitBytes: 1 }).result()
      const error = (await failureOf(tooMany)) as QuorateError
      expect(error.code).to.equal('TOO_MANY_BAD_RECORDS')
    }
    const path = join(directory, 'some.jsonl')
    await writeFile(path, '{"name":"a"}\n{"name":\n{"name":"b"}\n')
    const { output, warnings } = await start('names', fromFiles(path), { skipBadRecords: 1 }).result()
    expect('pairs' in output && output.pairs).to.have.length(2)
    expect(warnings[0]).to.match(/^Skipped .*some\.jsonl:2: "{\\"name\\":": the line is not valid JSON/)
  })

  it('a reduce that returns its values iterator fails with advice', async () => {
    expect((await errorOf('odd', fromItems(['values']))).message).to.include('[...iterator]')
  })

  it('a reduce may return a non-native promise', async () => {
    expect(await pairsOf('odd', fromItems(['later']))).to.deep.equal([['later', 7]])
  })

  it('a NaN in a file output fails with its key and path', async () => {
    const job = start('odd', fromItems(['nan']), { output: toFolder(join(directory, 'nan')) })
    expect(((await failureOf(job.result())) as Error).message).to.include('value.sum of key "nan" is NaN')
  })

  it('a combine that returns nothing fails', async () => {
    expect((await errorOf('mute', fromItems(['a', 'a']))).message).to.include('combine returned nothing')
  })

  it('a map that is a generator fails', async () => {
    expect((await errorOf('yielding', fromItems(['a']))).message).to.include('map is a generator')
  })

  it('an input that waits for its next item does not delay cancellation', async () => {
    async function* items(): AsyncGenerator<string> {
      yield 'a'
      void job.cancel()
      await new Promise(() => {})
    }
    const job = start('lines', fromItems(items()))
    expect(await failureOf(job.result())).to.include({ code: 'JOB_CANCELLED' })
  })

  it('an output directory that is a link to itself is refused', async () => {
    await symlink('circle', join(directory, 'circle'))
    const job = start('lines', fromItems(['a']), { output: toFolder(join(directory, 'circle')) })
    expect(await failureOf(job.result())).to.include({ code: 'OUTPUT_EXISTS' })
  })

  it('an error names the record even if the first attempt was lost with its node', async () => {
    const lost = { attempt: 1, nodeId: 'a', code: 'WORKER_LOST', message: 'no answer', durationMs: 1 }
    const failed = { ...lost, attempt: 2, code: 'USER_ERROR', message: 'too bad', at: 'a.txt:1: "x"' }
    expect((await jobFailureOf('', 'map-0', [lost, failed], undefined)).message).to.match(/^a.txt:1: "x": too bad/)
  })

  it('a task report that the coordinator refuses fails the job', async () => {
    expect((await errorOf('infinite', fromItems(['a']))).message).to.include('refused its report')
  })

  it('a job that starts while every worker is busy waits for a free one', async () => {
    const gate = join(directory, 'gate')
    const long = start('gated', fromItems([gate]))
    for await (const { type } of long) if (type === 'task-started') break
    const short = start('pairs', fromItems(['a']))
    // The job starts because the node is known to exist, although it has no free thread.
    for await (const { type } of short) if (type === 'job-started') break
    await writeFile(gate, '')
    await Promise.all([long.result(), short.result()])
  })

  it('a job module may be TypeScript, or compiled to CommonJS', async () => {
    expect(await pairsOf('typed', fromItems([' a ']))).to.deep.equal([['word a', 1]])
    expect(await pairsOf('compiled', fromItems(['a']))).to.deep.equal([['a', 1]])
  })

  it('a job that reads the output of an earlier job receives only its pairs', async () => {
    const items = fromItems([
      { key: 'a b', value: 'one\ttwo' },
      { key: 'c', value: 'three' },
    ])
    const out = join(directory, 'first')
    await start('pairs', items, { output: toFolder(out) }).result()
    expect(await pairsOf('lines', fromFiles(out))).to.deep.equal([
      ['a b one\ttwo', 1],
      ['c three', 1],
    ])
    await start('pairs', items, { output: toKv({ prefix: 'first/' }) }).result()
    expect(await pairsOf('pairs', fromKv({ prefix: 'first/' }))).to.deep.equal([
      ['a b', 'one\ttwo'],
      ['c', 'three'],
    ])
    expect((await errorOf('pairs', fromKv({ prefix: 'first' }))).message).to.include('fromKv({ prefix: "first/" })')
  })

  it('keys with spaces, tabs and line breaks can be read back', async () => {
    const items = fromItems([{ key: 'a b\tc\\', value: 'one\ntwo' }])
    for (const [format, expected] of [
      ['tsv', 'a b\\tc\\\\\tone\\ntwo\n'],
      ['json', '{"key":"a b\\tc\\\\","value":"one\\ntwo"}\n'],
    ] as const) {
      for (const engine of ['threads', 'inline'] as const) {
        const out = join(directory, `${format}-${engine}`)
        await start('pairs', items, { output: toFolder(out, { format }), engine }).result()
        expect(await readFile(join(out, 'part-00000'), 'utf8')).to.equal(expected)
      }
    }
  })

  it('the input may be a pipe, a file in /proc or a readline interface', async () => {
    const pipe = join(directory, 'pipe')
    execFileSync('mkfifo', [pipe])
    const writer = spawn('sh', ['-c', 'echo one > "$0"', pipe])
    expect(await pairsOf('lines', fromFiles(pipe))).to.deep.equal([['one', 1]])
    writer.kill()
    if (process.platform === 'linux') expect(await pairsOf('lines', fromFiles('/proc/self/limits'))).to.not.be.empty
    const lines = createInterface({ input: Readable.from(['one\ntwo\n']) })
    expect(await pairsOf('lines', fromItems(lines))).to.have.length(2)
    expect(() => fromItems(lines)).to.throw(/is already closed/)
    const bytes = Readable.from([Buffer.from('one\ntw'), Buffer.from('o\n')], { objectMode: false })
    expect(await pairsOf('lines', fromItems(bytes))).to.have.length(2)
  })

  it('the input may be an anonymous pipe, as in `zcat x.gz |` and `<(zcat x.gz)`', () => {
    const script = `import { planFiles } from '${new URL('plan/plan-files.js', library).href}'
      const options = { splitBytes: 100, maxTasks: 10, records: 'whole', signal: new AbortController().signal }
      const { splits } = await planFiles(['/dev/stdin'], undefined, options, { directory: process.argv[1] })
      process.stdout.write((await splits[0].read(0, splits[0].length)).subarray(-4))`
    const command = 'echo one | "$0" --input-type=module --eval "$1" "$2"'
    const out = execFileSync('sh', ['-c', command, process.execPath, script, join(directory, 'nameless')])
    expect(out.toString()).to.equal('one\n')
  })

  it('links are followed once, hidden files are skipped, and patterns are expanded', async () => {
    const [data, other] = [join(directory, 'data'), join(directory, 'other')]
    await mkdir(join(data, 'inner'), { recursive: true })
    await mkdir(other)
    for (const path of ['data/a.log', 'data/inner/b.log', 'data/.hidden', 'data/_SUCCESS', 'other/c.log'])
      await writeFile(join(directory, path), `${path}\n`)
    await symlink(other, join(data, 'linked'))
    await symlink(join(data, 'inner'), join(data, 'again'))
    await symlink(data, join(other, 'back'))
    const all = [
      ['data/a.log', 1],
      ['data/inner/b.log', 1],
      ['other/c.log', 1],
    ]
    expect(await pairsOf('lines', fromFiles(data))).to.deep.equal(all)
    expect(await pairsOf('lines', fromFiles([data, other]))).to.deep.equal(all)
    // Kubernetes mounts files like this: as links into a hidden directory.
    const mounted = join(directory, 'mounted')
    await mkdir(join(mounted, '..version'), { recursive: true })
    await writeFile(join(mounted, '..version', 'list'), 'entry\n')
    await symlink(join('..version', 'list'), join(mounted, 'list'))
    expect(await pairsOf('lines', fromFiles(mounted))).to.deep.equal([['entry', 1]])
    expect(await pairsOf('lines', fromFiles(`${data}/*`))).to.deep.include(all[0])
    expect(await pairsOf('lines', fromFiles(`${directory}/*/*.log`))).to.deep.equal([all[0], all[2]])
    expect((await errorOf('lines', fromFiles(`${data}/*.csv`))).message).to.include('No file matches')
  })

  it('an output directory may be a link, which is preserved', async () => {
    const [disk, out] = [join(directory, 'disk'), join(directory, 'link')]
    await mkdir(disk)
    await symlink(disk, out)
    for (const overwrite of [false, true]) {
      await start('lines', fromItems(['a']), { output: toFolder(out, { overwrite }) }).result()
      expect(await readdir(disk)).to.include('_SUCCESS')
      expect((await lstat(out)).isSymbolicLink()).to.equal(true)
    }
  })

  it('a job reports that it read no input', async () => {
    const empty = join(directory, 'empty')
    await mkdir(empty)
    for (const engine of ['threads', 'inline'] as const)
      expect((await start('lines', fromFiles(empty), { engine }).result()).warnings).to.deep.equal([
        'Nothing was read: the input has no records',
      ])
  })

  it('an error names the file, the line, the record and the cause, wherever the file was split', async () => {
    const path = join(directory, 'long.log')
    await writeFile(path, `${'fine\n'.repeat(1000)}a bad line\n${'fine\n'.repeat(10)}`)
    for (const engine of ['threads', 'inline'] as const) {
      for (const splitBytes of [100, 1_000_000]) {
        const error = await start('fussy', fromFiles(path), { engine, splitBytes })
          .result()
          .catch((thrown: Error) => thrown)
        const { message } = error as Error
        expect(message.startsWith(`${path}:1001: "a bad line": RangeError: too bad (in map-`), message).to.equal(true)
      }
    }
  })

  it('a growing log file is read up to its initial size', async () => {
    const path = join(directory, 'growing.log')
    await writeFile(path, 'one\n')
    const { signal } = new AbortController()
    const options = { splitBytes: 100, maxTasks: 10, records: 'lines', signal } as const
    const [split] = (await planFiles([path], undefined, options, { directory })).splits
    await appendFile(path, 'two\n')
    if (split?.kind !== 'held') throw new Error('not held')
    const found: string[] = []
    await new RecordReader(await split.read(0, split.length), 'lines').each(({ text }) => found.push(text) && undefined)
    expect(found).to.deep.equal(['one'])
  })
})
