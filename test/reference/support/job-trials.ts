/** The trials of the options of MapReduce. Each runs a job, because an input or output is checked again when it starts. */
import { writeFile } from 'node:fs/promises'
import { fileURLToPath, pathToFileURL } from 'node:url'
import { expect } from 'chai'
import { openLocal } from '../../../src/index.js'
import { checkJob } from '../../../src/mapreduce/api/job-options.js'
import { fromFiles, fromJob, fromKv, parseNumber, toArray, toFolder, toKv } from '../../../src/mapreduce/index.js'
import { startRequest } from '../../../src/mapreduce/protocol/record-messages.js'
import { specOf } from '../../../src/mapreduce/record/job-spec.js'
import type { Fixture } from '../../base/options/fixture.js'
import { listed } from './store-trials.js'
import { each, minuteMs, newName, newPath, type Options, type Trial, type Trials } from './trial.js'

const wordCount = { job: 'word-count', input: fromKv({ prefix: 'r' }), reducers: 1 } as const
export const ownJobs = { 'count-words': new URL('../../../examples/jobs/count-words.js', import.meta.url) }

export async function runJob(store: Options, options: Options): Promise<void> {
  const job = { ...wordCount, output: toArray(), ...options }
  const handle = store.mapReduce(job)
  expect((await handle.result()).stats.outputPairs).to.be.above(0)
  if (!job.detached) return
  // Another node must be able to read the options, and a later caller the result.
  startRequest.decode(startRequest.encode({ jobId: '0'.repeat(32), spec: specOf(checkJob(job)) }))
  await store.job(handle.jobId).result()
}

const runInline = (f: Fixture, options: Options) => runJob(f.store, { engine: 'inline', ...options })

export async function fileOf(f: Fixture, format = 'csv'): Promise<string> {
  if (format === 'parquet')
    return fileURLToPath(new URL('../../../../test/fixtures/input/duckdb.parquet', import.meta.url))
  const path = newPath(f)
  await writeFile(path, format.startsWith('json') ? '{"a":1}\n' : 'a,b\n1,2\n3,4\n')
  return path
}

/** Writes the definition to a module, and runs that. */
function defining(define: string, required: Options, optional: Options): Trial {
  const view = (kv: Options) => kv.view('r', 'text')
  const all = { name: 'own', reads: view, writes: view, format: () => 'line\n', ...required, ...optional }
  return {
    samples: () => Object.fromEntries(Object.keys(all).map((name) => [name, [all[name]]])),
    async run(options, f) {
      const fields = Object.entries({ name: 'own', input: 'csv', ...required, ...options }).map(
        ([name, value]) => `${name}: ${typeof value === 'function' ? value : JSON.stringify(value)}`,
      )
      const own = pathToFileURL(`${newPath(f)}.mjs`)
      const library = new URL('../../../src/mapreduce/index.js', import.meta.url)
      await writeFile(own, `import { ${define} } from '${library}'\nexport default ${define}({ ${fields} })`)
      await using store = await openLocal({ location: newPath(f), jobs: { own }, shards: 1 })
      await store.kv.put('r1', 'a,b\n1,2\n')
      const input = options.reads ? fromKv(view(store.kv)) : fromFiles(await fileOf(f, options.input))
      await runJob(store, { job: 'own', engine: 'inline', input, output: toFolder(newPath(f)), params: options.keys })
    },
  }
}

const stageSamples = {
  job: [wordCount.job],
  input: [wordCount.input],
  reducers: [2],
}

export const jobTrials: Trials = {
  'store.mapReduce': {
    samples: () => ({
      ...stageSamples,
      ...each('splitBytes maxAttempts skipBadRecords', 1000),
      ...each('taskTimeoutMs backupAfterMs', minuteMs),
      params: [{ pattern: `[${'r'.repeat(2 ** 20 - 16)}]` }],
      id: ['daily', 'x'.repeat(200)],
      output: [toArray()],
      backoff: [{}],
    }),
    run: (options, f) =>
      runJob(f.store, { detached: options.engine !== 'inline', ...(options.params && { job: 'grep' }), ...options }),
  },
  'Options in backoff': {
    samples: () => ({ initialMs: [10] }),
    run: (backoff, f) => runJob(f.store, { backoff, detached: true }),
  },
  defineJob: defining(
    'defineJob',
    {
      map: (_: unknown, { emit, params }: Options) => emit(params === 'bytes' ? Buffer.of(1) : 'key', 1),
      reduce: () => 1,
    },
    { fields: () => ['a'], combine: () => 1, sortValues: () => 1, partition: () => 0, streamValues: true },
  ),
  defineJoin: defining(
    'defineJoin',
    { left: () => 'key', right: () => 'key', join: () => 1 },
    { outputKey: () => 'key' },
  ),
  fromFiles: {
    samples: () => ({
      encoding: ['windows-1252'],
      inputFormat: ['csv', 'json', 'jsonl', 'parquet'],
      separator: [','],
      columns: [['c', 'd']],
      comment: ['#', ''],
      keepRows: [['short', 'totals', 'headers', 'empty']],
    }),
    run: async (options, f) =>
      runJob(f.store, {
        job: 'aggregate',
        detached: true,
        input: fromFiles(await fileOf(f, options.inputFormat), options),
      }),
  },
  fromKv: {
    samples: () => ({ prefix: ['r', Buffer.from('r')], ...each('gt gte', 'r'), ...each('lt lte', 's') }),
    run: (options, f) => runJob(f.store, { input: fromKv({ prefix: 'r', gt: 'r', ...options }) }),
  },
  'fromKv with a view': {
    samples: () => ({ ...each('prefix gt gte', ''), ...each('lt lte', 'z') }),
    run: (options, f) => runJob(f.store, { input: fromKv(f.store.kv.view('r', 'text'), options) }),
  },
  'fromKv with several inputs': {
    run: (options, f) => runJob(f.store, { input: fromKv({ one: wordCount.input }, options) }),
  },
  'toKv with a view': {
    samples: () => ({ ...each('prefix gt gte', ''), ...each('lt lte', '~') }),
    run: (options, f) =>
      runJob(f.store, { output: toKv(f.store.kv.view(`${newName()}/`), { mode: 'replace', ...options }) }),
  },
  'store.jobs': listed('store.jobs'),
  fromJob: {
    samples: () => ({ ...stageSamples, params: [{}] }),
    run: (options, f) => runJob(f.store, { job: 'aggregate', input: fromJob({ ...wordCount, ...options }) }),
  },
  toFolder: {
    samples: () => ({ format: ['text', 'tsv', 'csv', 'json'] }),
    run: (options, f) => runJob(f.store, { output: toFolder(newPath(f), options) }),
  },
  toKv: {
    samples: () => ({ prefix: ['output/'] }),
    run: (options, f) => runJob(f.store, { output: toKv({ prefix: `${newName()}/`, ...options }) }),
  },
  toArray: {
    samples: () => ({ maxBytes: [1000] }),
    effects: { maxBytes: /exceeds toArray's maxBytes/ },
    run: (options, f) => runJob(f.store, { output: toArray(options) }),
  },
  'openOutput and output.get': listed('openOutput|output.get'),
  'output.scan': listed('output.scan'),
  'The params of the job aggregate': {
    samples: () => ({
      ...each('by sum mean min max distinct', 'a', ['a', 'b']),
      where: ['a>=1'],
      order: ['sum_b:asc'],
      decimal: ['.', ','],
    }),
    run: async (params, f) =>
      runInline(f, {
        job: 'aggregate',
        input: fromFiles(await fileOf(f)),
        params: { by: 'a', sum: 'b', top: 1, ...params },
      }),
  },
  parseNumber: {
    samples: () => ({ decimal: ['.', ','] }),
    run: (options) => expect(parseNumber(`1${options.decimal}200`, options)).to.equal(1.2),
  },
}
