/**
 * Lists the undo logs of a view, and applies one of them, in the caller's process.
 *
 * Invariants:
 * 1. Only a key that is absent, or that holds the job's value, gets its earlier value back. An interrupted job or undo
 *    leaves every key in one of these states, so an undo can follow either.
 * 2. An undo holds the view's lock, but has no record, so a job or another undo may take that lock and fence it off.
 */
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { toBytes } from '../../base/bytes.js'
import { messageOf, QuorateError, UnavailableError } from '../../base/errors.js'
import { retry } from '../../base/retry.js'
import { runtimeOf } from '../../base/runtime.js'
import { linkSignals } from '../../base/signals.js'
import type { WaitOptions } from '../../kv/kv.js'
import type { ViewDeclaration } from '../../kv/views/declaration.js'
import { JobFailedError, OutputExistsError } from '../api/errors.js'
import type { OutputRecord, UndoResult, ViewOutput } from '../api/output.js'
import { signatureOf } from '../api/views.js'
import { storeRetry, storeTimeoutMs } from '../util/store-retry.js'
import { StagingArea } from './staging-area.js'
import { digestOf, type LogEntry, UndoLogs } from './undo-logs.js'
import { type Change, isSameValue, type Retry, ViewWriter } from './view-writer.js'

export async function listOutputs(view: ViewDeclaration, wait: WaitOptions): Promise<OutputRecord[]> {
  const headers = await new UndoLogs(view.kv, toBytes(view.format.prefix), retryOf(view, wait)).list()
  return headers.map(({ jobId, id, job, timeMs, added, changed, deleted }) => {
    return { jobId, id, job, timeMs, added, changed, deleted }
  })
}

export async function undo(view: ViewDeclaration, jobId: string, wait: WaitOptions): Promise<UndoResult> {
  const { kv, format } = view
  const withRetry = retryOf(view, wait)
  const prefix = toBytes(format.prefix)
  const output: ViewOutput = { kind: 'view', prefix, view: signatureOf(view, 'writes'), mode: 'merge' }
  const logs = new UndoLogs(kv, prefix, withRetry)
  const header = (await logs.list()).find((header) => header.jobId === jobId || header.id === jobId)
  if (header === undefined) throw noLogError(view, jobId)

  const area = new StagingArea(kv, output, Buffer.from(runtimeOf(kv).randomBytes(16)).toString('hex'), undefined)
  const writer = new ViewWriter(kv, output, view, withRetry)
  const result = { restored: 0, skipped: 0 }
  let directory: string | undefined
  let state = 'is unchanged'
  try {
    directory = await mkdtemp(join(tmpdir(), 'quorate-undo-'))
    await withRetry((signal) => area.lock(signal))
    await writer.checkIndexes()
    const entries = await logs.read(header, join(directory, 'log'))
    if (entries === undefined) throw noLogError(view, jobId)
    await writer.load(changesOf(writer.withStoredValues(entries), result), directory)
    state = 'may be partly restored, so repeat the call'
    await writer.write(area.fence)
    return result
  } catch (cause) {
    wait.signal?.throwIfAborted()
    if (!(cause instanceof QuorateError))
      throw new JobFailedError('OUTPUT_FAILED', `${messageOf(cause)}. The view ${state}`, header.jobId, {}, { cause })
    if (cause.code !== 'FENCED') throw cause
    throw new OutputExistsError(`A job or another undo has begun to write the view, which ${state}`, { cause })
  } finally {
    writer.close()
    if (directory !== undefined) await rm(directory, { recursive: true, force: true })
    // A lock that remains does no harm (invariant 2).
    await withRetry((signal) => area.remove(signal)).catch(() => {})
  }
}

async function* changesOf(
  entries: AsyncIterable<readonly [LogEntry, Uint8Array | undefined]>,
  counts: Record<keyof UndoResult, number>,
): AsyncGenerator<Change> {
  for await (const [{ key, value, after }, stored] of entries) {
    if (isSameValue(stored, value)) continue
    const isRestored = stored === undefined || isSameValue(digestOf(stored), after)
    counts[isRestored ? 'restored' : 'skipped']++
    if (isRestored) yield { key, value }
  }
}

function noLogError({ format }: ViewDeclaration, jobId: string): UnavailableError {
  return new UnavailableError(
    `The view ${JSON.stringify(format.prefix)} has no undo log of job ${JSON.stringify(jobId)}: the job has not changed it, or the log is no longer kept. outputHistory lists the jobs that can be undone`,
    'NO_OUTPUT',
  )
}

function retryOf({ kv }: ViewDeclaration, { signal: caller, timeoutMs = storeTimeoutMs }: WaitOptions): Retry {
  const runtime = runtimeOf(kv)
  const reason = () => new UnavailableError(`The store did not respond within ${timeoutMs} ms`, 'TIMEOUT')
  return (step) => {
    const { signal, release } = linkSignals([caller], { runtime, timeoutMs, reason })
    return retry({ ...storeRetry, runtime, signal, timeoutMs: undefined }, () => step(signal)).finally(release)
  }
}
