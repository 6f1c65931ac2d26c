/** Tests that whatever a job emits, returns or receives either arrives unchanged or is refused with its key and path. */
import { spawnSync } from 'node:child_process'
import { readFile, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import { inspect } from 'node:util'
import { runInNewContext } from 'node:vm'
import { expect } from 'chai'
import { jsonText } from '../../src/base/values/json-text.js'
import { encodeValue } from '../../src/command/jobs/pair-lines.js'
import type { AnyJob, JobKey, MapContext } from '../../src/mapreduce/api/job.js'
import { entryHeader } from '../../src/mapreduce/formats/entries.js'
import {
  type FolderFormat,
  fromFiles,
  fromItems,
  fromJob,
  fromKv,
  type JobOptions,
  toArray,
  toFolder,
  toKv,
} from '../../src/mapreduce/index.js'
import { MergedGroups } from '../../src/mapreduce/shuffle/merge.js'
import { lineFormatter } from '../../src/mapreduce/task/pair-writers.js'
import { runMapTask } from '../../src/mapreduce/task/task.js'
import { TaskCounters } from '../../src/mapreduce/task/task-counters.js'
import { failureOf } from '../support/conditions.js'
import { fc } from '../support/fast-check.js'
import { RunnerCluster } from './support/cluster.js'

const library = new URL('../../src/mapreduce/index.js', import.meta.url).href
const command = fileURLToPath(new URL('../../bundle/command/main.js', import.meta.url))
const latin1 = (text: string) => Buffer.from(text, 'latin1')
const messageOf = async (result: Promise<unknown>) => ((await failureOf(result)) as Error).message

const modules = {
  echo: `map(_record, { emit, params }) { emit('k', params) }, reduce: (_key, [value]) => value`,
  values: `map({ key, value }, { emit }) { emit(key, value) }, reduce: (_key, [value]) => value`,
  set: `map(_record, { emit }) { emit('k', 1) }, reduce: () => ({ ids: new Set() })`,
}

class Point {
  x = 1
  plus(other: Point): Point {
    this.x += other.x
    return this
  }
}

class Money {
  cents = 150
  get amount(): number {
    return this.cents / 100
  }
}

class Secret {
  #value = 1
  read(): number {
    return this.#value
  }
}

class Stamp {
  time = 1
  toJSON(): string {
    return 'noon'
  }
}

const cycle: unknown[] = []
cycle.push(cycle)

/** Values that no encoding carries, with the start of the explanation. */
const refused: readonly (readonly [unknown, string])[] = [
  [() => 1, 'is a function'],
  [Symbol('s'), 'is a symbol'],
  [new Date(Number.NaN), 'is an invalid date'],
  [Object.assign(new Map([['a', 1]]), { field: 1 }), 'is an object of type Map: convert it'],
  [Promise.resolve(1), 'is an object of type Promise: await it'],
  [Object.assign(new Error('lost'), { code: 'E' }), 'is an object of type Error'],
  [/a/, 'is an object of type RegExp'],
  [new Float64Array([1.5]), 'is an object of type Float64Array'],
  [new DataView(new ArrayBuffer(1)), 'is an object of type DataView'],
  [Object('text'), 'is a boxed String'],
  [new Secret(), 'is an instance of Secret'],
]

describe('the values of a job', () => {
  let cluster: RunnerCluster
  let files = 0
  const newPath = () => join(cluster.directory, `file-${files++}`)

  before(async () => {
    const jobs: Record<string, URL> = {}
    cluster = await RunnerCluster.start({ nodes: 0, workers: 1, options: () => ({ jobs }) })
    for (const [name, functions] of Object.entries(modules)) {
      const path = join(cluster.directory, `${name}.mjs`)
      await writeFile(
        path,
        `import { defineJob } from '${library}'\nexport default defineJob({ name: '${name}', ${functions} })`,
      )
      jobs[name] = pathToFileURL(path)
    }
    for (const name of ['sort', 'grep', 'word-count'])
      jobs[name] = new URL(`../../src/mapreduce/jobs/${name}.js`, import.meta.url)
    await cluster.add()
  })
  after(() => cluster.close())

  const run = (job: string, options: Partial<JobOptions>) =>
    cluster.first.runner
      .run({ job, input: fromItems(['a']), output: toArray(), reducers: 1, maxAttempts: 1, ...options })
      .result()
  const pairsOf = async (job: string, options: Partial<JobOptions>) => {
    const { output } = await run(job, options)
    return 'pairs' in output && output.pairs
  }
  const bytesOf = async (job: string, options: Partial<JobOptions>, format: FolderFormat = 'text') => {
    const path = newPath()
    await run(job, { ...options, output: toFolder(path, { format }) })
    const parts = Array.from({ length: options.reducers ?? 1 }, (_, part) => readFile(join(path, `part-0000${part}`)))
    return Buffer.concat(await Promise.all(parts))
  }

  it('refuses an item whose key or value UTF-8 would change', async () => {
    for (const item of ['\ud83d', { key: '\ud83d', value: 'a' }])
      expect(await run('sort', { input: fromItems([item]) }).catch((error) => error.code)).to.equal('INVALID_VALUE')
  })

  /** The ways in which a map task can hold a pair. */
  const ways = [false, true].flatMap((byShards) =>
    [0, 1].flatMap((skipBadRecords) => [1, 1e6].map((memoryBytes) => ({ byShards, skipBadRecords, memoryBytes }))),
  )

  /** Maps one record, and returns the values of each key as a reduce task would read them. */
  async function shuffle(
    emitAll: (emit: MapContext<JobKey, unknown>['emit']) => void,
    job: Partial<AnyJob> = {},
    way = ways[0]!,
  ) {
    const { segments } = await runMapTask({
      params: null,
      taskId: 'map-0',
      attempt: 1,
      directory: cluster.directory,
      fileName: `map-${files++}`,
      keepBytes: 1e6,
      records: 'whole',
      partitions: 1,
      compress: false,
      ...way,
      job: { name: 'test', map: (_record, { emit }) => emitAll(emit), reduce: () => {}, ...job },
      split: entryHeader(Buffer.from('record'), 0, 0),
    })
    const runs = segments.map(async ({ data, index }) => ({
      bytes: 'bytes' in data ? data.bytes : await readFile(data.path),
      length: index.lengths[0]!,
      checksum: index.checksums[0]!,
      hasOrigins: way.byShards,
    }))
    const groups = new MergedGroups(await Promise.all(runs))
    const values: unknown[][] = []
    while (groups.next()) values.push([...groups.values()])
    return values
  }

  function line(key: JobKey, value: unknown, format: FolderFormat, job: Partial<AnyJob> = {}): string {
    const pieces: Uint8Array[] = []
    lineFormatter(job as AnyJob, format === 'text' ? 'lines' : format, (text) => pieces.push(Buffer.from(text)))(
      key,
      value,
    )
    return Buffer.concat(pieces).toString('latin1')
  }

  it('arrive unchanged through params, the shuffle, a chain and toArray', async () => {
    const params = { numbers: [-1 / 0, -0, -(10n ** 40n)], 'cut\ud83d': '\udc00', at: new Date(5) }
    const input = fromJob({ job: 'echo', params, input: fromItems(['a']) })
    expect(await pairsOf('values', { input, skipBadRecords: 1 })).to.deep.equal([['k', params]])
  })

  it('keep the digits of a bigint in every kind of text', async () => {
    const params = { id: [2n ** 70n] }
    const json = '{"id":[1180591620717411303424]}'
    expect(`${await bytesOf('echo', { params }, 'json')}`).to.equal(`{"key":"k","value":${json}}\n`)
    expect(line('k', -(2n ** 70n), 'tsv')).to.equal('k\t-1180591620717411303424\n')
    const chained = fromJob({ job: 'echo', params, input: fromItems(['a']) })
    expect(await pairsOf('sort', { input: chained })).to.deep.equal([[json, 1]])
    await run('echo', { params, output: toKv({ prefix: 'ids/' }) })
    expect(await pairsOf('sort', { input: fromKv({ prefix: 'ids/' }) })).to.deep.equal([[json, 1]])
  })

  it('are refused with their key and path, by the shuffle, pair lines and JSON', async () => {
    for (const [part, problem] of refused) {
      const value = { 'a b': { list: [1, part] } }
      const expected = `value["a b"].list[1] of key "k" ${problem}`
      expect(await messageOf(shuffle((emit) => emit('k', value)))).to.include(expected)
      expect(() => encodeValue(value, 'k')).to.throw(expected)
      for (const format of ['text', 'tsv', 'json'] as const) expect(() => line('k', value, format)).to.throw(expected)
    }
    for (const [value, expected] of [
      [cycle, '[0]… of key "k" contains itself'],
      [{ [Symbol('s')]: 1 }, 'value[Symbol(s)] of key "k" has a symbol'],
      [JSON.parse('{"__proto__":1}'), 'value.__proto__ of key "k"'],
      [new Money(), 'instance of Money, whose member "amount" would be lost'],
      [new Stamp(), 'instance of Stamp, whose member "toJSON" would be lost'],
    ] as const)
      expect(await messageOf(shuffle((emit) => emit('k', value), { combine: (left) => left }))).to.include(expected)
  })

  it('are refused in params, from reduce, and as text for the next job', async () => {
    expect(() => run('echo', { params: { ids: new Set() } })).to.throw('params.ids is an object of type Set')
    expect(await messageOf(run('set', {}))).to.include('value.ids of key "k" is an object of type Set')
    const input = fromJob({ job: 'echo', params: [1 / 0], input: fromItems(['a']) })
    expect(await messageOf(run('sort', { input }))).to.include('value[0] of key "k" is Infinity')
    await run('echo', { params: [1 / 0], output: toKv({ prefix: 'inf/' }) })
    expect(await messageOf(run('sort', { input: fromKv({ prefix: 'inf/' }) }))).to.include(
      'value[0] of key "k" is Infinity',
    )
  })

  it('are refused by a line format that would change them', () => {
    const bytes = { keys: 'bytes' } as Partial<AnyJob>
    expect(() => line('k', { mean: 1 / 0 }, 'tsv')).to.throw('value.mean of key "k" is Infinity')
    expect(() => line('k', [new Uint8Array(1)], 'json')).to.throw('value[0] of key "k" is bytes')
    expect(() => line('k', new Float64Array(1), 'text')).to.throw('Float64Array')
    expect(() => line('k', '\ud83d', 'text')).to.throw('value of key "k" contains an unpaired surrogate')
    expect(() => line('k', 1, 'text', { format: () => '\ud83d' })).to.throw('unpaired surrogate')
    expect(() => line('k', latin1('\xfc'), 'json')).to.throw('value of key "k" is not UTF-8')
    expect(() => line(latin1('\xfc'), 1, 'json', bytes)).to.throw('key "\\xfc" is not UTF-8')
    expect(line(latin1('\xfc\t'), latin1('\xf6'), 'tsv', bytes)).to.equal('\xfc\\t\t\xf6\n')
  })

  it('are written as JSON.stringify writes them, where that loses nothing (random)', async () => {
    const special = [
      new Stamp(),
      new Point(),
      new Date(0),
      Buffer.of(1),
      -0,
      '\ud83d',
      { absent: undefined },
      [undefined],
    ]
    for (const value of [...special, special, runInNewContext('({ a: [{}] })')])
      expect(jsonText(value)).to.equal(JSON.stringify(value))
    await fc.assert(fc.property(fc.jsonValue(), (value) => jsonText(value) === JSON.stringify(value)))
  })

  it('give combine the same results however a task holds them, even if map reuses an object', async () => {
    const combine = (left: { point: Point; text: Buffer }, right: typeof left) => {
      left.point.plus(right.point)
      expect(Buffer.isBuffer(left.text) && !('absent' in left)).to.equal(true)
      return left
    }
    for (const way of ways) {
      const value = { point: new Point(), text: Buffer.from('a'), absent: undefined }
      const emitAll = (emit: (key: string, value: unknown) => void) => {
        for (const key of 'abab') emit(key, value)
        value.text.fill(0)
      }
      const groups = (await shuffle(emitAll, { combine }, way)) as (typeof value)[][]
      const sums = groups.map((values) => values.reduce((sum, { point }) => sum + point.x, 0))
      expect([sums, groups[0]![0]!.text[0]], JSON.stringify(way)).to.deep.equal([[2, 2], 97])
    }
  })

  it('are refused if they are undefined or NaN, however the task holds them', async () => {
    for (const way of ways)
      for (const job of [{}, { combine: (left: unknown) => left }])
        for (const value of [undefined, [undefined], new Array(1), Number.NaN, { mean: Number.NaN }]) {
          const twice = shuffle((emit) => emit('k', value), job, { ...way, skipBadRecords: 0 })
          expect(await messageOf(twice), inspect(value)).to.match(/of key "k" is (undefined|NaN), which is not data/)
        }
  })

  it('are refused when combine returns them', async () => {
    for (const way of ways.filter(({ memoryBytes }) => memoryBytes > 1))
      for (const sortValues of [undefined, () => 1]) {
        const job = { combine: () => [new Set()], ...(sortValues && { sortValues }) }
        const twice = shuffle((emit) => void [1, 2].map((value) => emit('k', value)), job, way)
        expect(await messageOf(twice)).to.include('the combined value[0] of key "k" is an object of type Set')
      }
  })

  it('have keys that never merge', async () => {
    expect(await messageOf(shuffle((emit) => emit('a\ud83d', 1)))).to.include('the key "a\\ud83d" contains an unpaired')
    const wide = shuffle((emit) => emit(new Uint16Array([256]) as never, 1), { keys: 'bytes' } as Partial<AnyJob>)
    expect(await messageOf(wide)).to.include('got an object of class Uint16Array')
    expect(await messageOf(shuffle((emit) => emit('k', 1), { sortValues: () => '\ud83d' }))).to.include('sortValues')
  })

  it('have counters that stay finite, and names that stay apart', () => {
    const counters = new TaskCounters()
    counters.counter('c').add(1e308)
    expect(() => counters.counter('c').add(1e308)).to.throw('exceeds the largest number')
    expect(() => counters.counter('c').add(Number.NaN)).to.throw('NaN is not a finite number')
    expect(() => counters.counter('\ud83d')).to.throw('unpaired surrogate')
    expect(() => counters.counter('\0a')).to.throw('NUL')
    expect(counters.sums()).to.deep.equal({ c: 1e308 })
  })

  describe('lines that are not UTF-8', () => {
    const lines = ['M\xfcller', 'M\xf6ller', 'M\xef\xbf\xbdller', 'M\xc3\xbcller', 'Meier', 'M\xfcller', 'M\xe4\t\\xfc']
    const text = (each: readonly string[]) => latin1(`${each.join('\n')}\n`)
    let path: string
    before(async () => {
      path = newPath()
      await writeFile(path, text(lines))
    })

    it('keep their bytes in sort and grep', async () => {
      for (const options of [{ reducers: 3, splitBytes: 16 }, { skipBadRecords: 1 }])
        expect(await bytesOf('sort', { input: fromFiles(path), ...options })).to.deep.equal(text(lines.toSorted()))
      const found = await bytesOf('grep', { input: fromFiles(path), params: { pattern: 'ller' }, skipBadRecords: 1 })
      expect(found).to.deep.equal(text(lines.filter((each) => each.endsWith('ller')).map((each) => `${path}:${each}`)))
    })

    it('keep their bytes in the filters', () => {
      const filter = (phase: string, input: Buffer) => spawnSync(process.execPath, [command, phase, 'sort'], { input })
      const pairs = filter('map', text(lines)).stdout.toString().trimEnd().split('\n')
      const sorted = Buffer.concat(pairs.map((pair) => Buffer.from(`${pair}\n`)).sort(Buffer.compare))
      expect(filter('reduce', sorted).stdout.toString('latin1').trimEnd().split('\n')).to.have.members(lines)
      expect(`${filter('reduce', latin1('\xf6\t1\n\xfc\t1\n')).stderr}`).to.include('a line that is not UTF-8')
    })

    it('are refused by an output that holds strings', async () => {
      const input = fromFiles(path)
      for (const [job, options] of [
        ['sort', { input }],
        ['sort', { input, output: toKv({ prefix: 'sorted/' }) }],
        ['values', { input: fromJob({ job: 'sort', input }) }],
        ['grep', { input, params: { pattern: 'xfc' } }],
      ] as const)
        expect(await messageOf(run(job, options))).to.include('"M\\xe4\\t\\\\xfc" is not UTF-8')
      expect(await pairsOf('sort', { input: fromItems(['\ufffd']) })).to.deep.equal([['\ufffd', 1]])
    })

    it('fail word-count, with their line', async () => {
      const error = await run('word-count', { input: fromFiles(path) }).catch(String)
      expect(error).to.match(/:1: .*is not UTF-8.*`encoding/)
    })
  })
})
