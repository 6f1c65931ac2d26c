/**
 * `quorate import` writes the entries of JSON Lines, or the rows of CSV, to a store.
 *
 * Invariants:
 * 1. The store is opened only after the whole input has been checked.
 * 2. Each key is written once and unconditionally, so an import can be repeated, for example after an interruption.
 *    The jobs of job groups are added through their queues instead.
 * 3. The indexes of a view are reset before the first write and after the last, so that a build which the application
 *    runs in between does not count.
 * 4. The writes in flight are limited in number and in bytes.
 */

import { tmpdir } from 'node:os'
import { InvalidArgumentError, UnavailableError } from '../../base/errors.js'
import { systemRuntime } from '../../base/runtime.js'
import { linkSignals, unlessAborted } from '../../base/signals.js'
import { hasJsonExtension } from '../../mapreduce/formats/detect-format.js'
import { adviseNodeOptions } from '../../mapreduce/formats/record-size.js'
import { defaultLimits, type Limits, limitsOf } from '../../protocol/limits.js'
import { describeView } from '../../view/indexes/catalog.js'
import type { Store } from '../../view/store.js'
import { checkStoreOptions, openClient, openLocalDirectory, storeOptions } from '../client.js'
import type { Command } from '../command.js'
import { interruptible } from '../interruption.js'
import { inputOf, inputOptions } from '../jobs/job-input.js'
import { type CliOptions, integerOption, timeoutOf } from '../options.js'
import { countOf, showProgress, warn } from '../terminal.js'
import type { ImportInput, ImportInputOptions } from './import-input.js'

/** The client sends the writes of one tick as one request for each group. */
const batchKeys = 2000
const batchBytes = 1024 * 1024
const maxBatchesInFlight = 4
const { 'input-format': _, ...fileOptions } = inputOptions
const csvOptions = ['prefix', ...Object.keys(fileOptions).filter((name) => name !== 'encoding')]

export const importKeys: Command = {
  usage: '<file or -> --seeds <address>,…',
  options: {
    ...storeOptions,
    local: `${storeOptions.local}; it is created if necessary`,
    key: 'read CSV or TSV, and take each key from this column; the value is the row as a JSON object',
    prefix: 'with --key: a prefix to add to each key',
    ...fileOptions,
    'keep-last': 'if a key occurs several times, import its last record (default: refuse the input)',
    'skip-bad-records': 'skip up to this many records that cannot be read or stored',
    'reset-indexes': 'import into views that have indexes; their lookups fail until buildIndexes() is called',
    'max-value-bytes': "the store's `limits.maxValueBytes`, if it is not the default of 1 MiB",
  },
  flags: ['keep-last', 'reset-indexes'],
  arguments: 1,
  examples: [
    'quorate import users.jsonl --seeds 127.0.0.1:7001',
    'quorate import customers.csv --key id --prefix customers/ --local ./data',
  ],
  async run([file], cliOptions) {
    checkStoreOptions(cliOptions)
    const { timeoutMs } = timeoutOf(cliOptions)
    const limits = limitsFor(cliOptions)
    const options = {
      csv: csvOf(file!, cliOptions),
      files: (await inputOf([file!], cliOptions)) as ImportInputOptions['files'],
      keepLast: cliOptions['keep-last'] !== undefined,
      skipBadRecords: integerOption(cliOptions, 'skip-bad-records') ?? 0,
      maxValueBytes: limits.maxValueBytes,
    }
    adviseNodeOptions()
    const { ImportInput } = await import('./import-input.js')
    const { RunDirectory } = await import('../../node/run-directory.js')
    const reason = () => new UnavailableError(`The import did not finish within ${timeoutMs} ms`, 'TIMEOUT')
    const keys = await interruptible('signal', (interrupted) =>
      new RunDirectory(tmpdir()).use(async (directory) => {
        const { signal, release } = linkSignals([interrupted], { runtime: systemRuntime, timeoutMs, reason })
        const input = new ImportInput({ ...options, directory, signal })
        try {
          await input.read()
          const store = await openStore(cliOptions, limits, signal)
          await load(store.kv, input, cliOptions['reset-indexes'] !== undefined, signal).finally(() => store.close())
          return input.keys
        } catch (error) {
          signal.throwIfAborted()
          throw error
        } finally {
          showProgress('')
          release()
          input.close()
          if (file === '-') process.stdin.destroy()
        }
      }),
    )
    return `${file === '-' ? 'standard input' : file}: ${countOf(keys, 'key')} imported`
  },
}

function limitsFor(cliOptions: CliOptions): Limits {
  const maxValueBytes = integerOption(cliOptions, 'max-value-bytes', 1) ?? defaultLimits.maxValueBytes
  return limitsOf({ maxValueBytes })
}

function csvOf(file: string, cliOptions: CliOptions): ImportInputOptions['csv'] {
  const { key: column, prefix = '' } = cliOptions
  if (column !== undefined) {
    if (!hasJsonExtension(file)) return { column, prefix }
    throw new InvalidArgumentError('--key applies only to CSV: each line of JSON Lines has its own "key" and "value"')
  }
  const misplaced = csvOptions.find((name) => cliOptions[name] !== undefined)
  if (misplaced === undefined) return undefined
  throw new InvalidArgumentError(`--${misplaced} applies only to CSV, which needs --key with the column of the keys`)
}

async function openStore(
  { local, ...cluster }: CliOptions,
  limits: Limits,
  signal: AbortSignal,
): Promise<{ readonly kv: Store; close(): Promise<unknown> }> {
  if (local === undefined) return unlessAborted(openClient(cluster, { limits }), signal)
  return openLocalDirectory({ location: local, limits })
}

async function load(kv: Store, input: ImportInput, mayReset: boolean, signal: AbortSignal): Promise<void> {
  const { commonPrefix } = input
  if (commonPrefix === undefined) return
  const { indexedViewsIn, resetIndexes } = await import('../../view/indexes/stored-indexes.js')
  const affectedViews = async () =>
    input.usedPrefixes([...(await indexedViewsIn(kv, { prefix: commonPrefix }, { signal })).keys()])
  const views = await affectedViews()
  if (views.length > 0 && !mayReset)
    throw new InvalidArgumentError(
      `The input has keys of ${views.map(describeView).join(' and ')}, whose indexes an import cannot update: pass --reset-indexes, and call buildIndexes() afterwards`,
    )
  try {
    for (const view of views) await resetIndexes(kv, view, { signal })
    await writeAll(kv, input, signal)
    // The views are listed again, because the application may have created indexes in the meantime.
    for (const view of await affectedViews()) {
      await resetIndexes(kv, view, { signal })
      warn('import', `the indexes of ${describeView(view)} are unavailable until buildIndexes() is called on it`)
    }
  } catch (error) {
    warn('import', 'the import is incomplete, and some keys may have been written: run it again')
    throw error
  }
}

async function writeAll(kv: Store, input: ImportInput, signal: AbortSignal): Promise<void> {
  const { GroupImport, groupStages, stageOf } = await import('../../queue/groups/group-import.js')
  const inFlight: Promise<unknown>[] = []
  const failures: unknown[] = []
  const onFailure = (error: unknown) => void failures.push(error)
  let batch: Promise<unknown>[] = []
  let bytes = 0
  let written = 0
  /** Ends the batch, and waits until at most `maxBatches` are in flight. */
  const flush = async (maxBatches: number): Promise<void> => {
    inFlight.push(Promise.all(batch).then(({ length }) => (written += length)))
    batch = []
    bytes = 0
    while (inFlight.length > maxBatches) await inFlight.shift()
    if (failures.length > 0) throw failures[0]
    showProgress(`${written} of ${countOf(input.keys, 'key')} imported`)
  }
  const groups = new GroupImport(kv)
  const stages = new Set<ReturnType<typeof stageOf>>([null])
  for (const stage of [null, ...groupStages]) {
    if (!stages.has(stage)) continue
    await input.each((entry) => {
      const own = stageOf(entry)
      stages.add(own)
      if (own !== stage) return undefined
      signal.throwIfAborted()
      const { key, value, ttlMs } = entry
      batch.push((stage === null ? kv.put(key, value, { ttlMs, signal }) : groups.write(entry)).catch(onFailure))
      bytes += key.length + value.length
      return batch.length < batchKeys && bytes < batchBytes ? undefined : flush(maxBatchesInFlight - 1)
    })
    await flush(0)
  }
}
