/**
 * Lists the undo logs of a view, and applies one of them, in the caller's process.
 *
 * Invariants:
 * 1. Only a key that is absent, or that holds the job's value, gets its earlier value back. An interrupted job or undo
 *    leaves every key in one of these states, so an undo can follow either.
 * 2. Each write is conditional on the revision that the undo has read, so it overwrites no concurrent write.
 * 3. An undo holds the view's lock with a lease. Jobs and other undos wait for it, or for the lease to expire.
 */
import { mkdtemp, readdir, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { toBytes } from '../../base/bytes.js'
import { ClosedError, InvalidArgumentError, messageOf, QuorateError, UnavailableError } from '../../base/errors.js'
import { retry } from '../../base/retry.js'
import { keepProcessAlive, runtimeOf } from '../../base/runtime.js'
import { linkSignals } from '../../base/signals.js'
import type { WaitOptions } from '../../kv/kv.js'
import type { ViewDeclaration } from '../../kv/views/declaration.js'
import { JobFailedError, OutputExistsError } from '../api/errors.js'
import type { OutputRecord, UndoResult, ViewOutput } from '../api/output.js'
import { signatureOf } from '../api/views.js'
import { storeRetry, storeTimeoutMs } from '../util/store-retry.js'
import { StagingArea, undoIdPrefix } from './staging-area.js'
import { digestOf, type LogEntry, type LogHeader, UndoLogs } from './undo-logs.js'
import { type Change, isSameValue, type Retry, ViewWriter } from './view-writer.js'

const leaseMs = 10_000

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
  const header = findRun(view, await logs.list(), jobId)

  const undoId = undoIdPrefix + Buffer.from(runtimeOf(kv).randomBytes(16)).toString('hex')
  const area = new StagingArea(kv, output, undoId, undefined)
  const lease = kv.lease({ ttlMs: leaseMs })
  const writer = new ViewWriter(kv, output, view, withRetry)
  const result = { restored: 0, skipped: 0 }
  let directory: string | undefined
  let state = 'is unchanged'
  try {
    await withRetry((signal) => area.lock(signal, lease))
    directory = await makeDirectory(header.jobId)
    await writer.checkIndexes()
    const entries = await logs.read(header, join(directory, 'log'))
    if (entries === undefined) throw noLogError(view, jobId)
    await writer.load(changesOf(writer, entries, result), directory)
    state = 'may be partly restored, so repeat the call'
    const overwrittenMeanwhile = await writer.write(area.fence)
    return { restored: result.restored - overwrittenMeanwhile, skipped: result.skipped + overwrittenMeanwhile }
  } catch (cause) {
    wait.signal?.throwIfAborted()
    if (!(cause instanceof QuorateError))
      throw new JobFailedError('OUTPUT_FAILED', `${messageOf(cause)}. The view ${state}`, header.jobId, {}, { cause })
    if (cause.code === 'CLOSED') throw new ClosedError(`${cause.message}. The view ${state}`, { cause })
    if (cause.code !== 'FENCED') throw cause
    throw new OutputExistsError(`The undo has lost its lock of the view, which ${state}`, { cause })
  } finally {
    writer.close()
    if (directory !== undefined) await rm(directory, { recursive: true, force: true })
    // This releases the view's lock. If it fails, the lease expires instead.
    await lease.revoke({ timeoutMs: wait.timeoutMs }).catch(() => {})
  }
}

/** A run that changes nothing has no log, so the latest log with an `id` may not be that of the run which is meant. */
function findRun(view: ViewDeclaration, headers: readonly LogHeader[], jobId: string): LogHeader {
  const header = headers.find((header) => header.jobId === jobId)
  if (header !== undefined) return header
  if (!headers.some(({ id }) => id === jobId)) throw noLogError(view, jobId)
  throw new InvalidArgumentError(
    `Several runs can have the id ${JSON.stringify(jobId)}: choose one in outputHistory, and pass its \`jobId\``,
  )
}

/** Creates a temporary directory, and removes those of earlier undos of the job, whose processes were killed. */
async function makeDirectory(jobId: string): Promise<string> {
  const prefix = `quorate-undo-${jobId}-`
  for (const name of await readdir(tmpdir()).catch(() => []))
    if (name.startsWith(prefix)) await rm(join(tmpdir(), name), { recursive: true, force: true }).catch(() => {})
  return mkdtemp(join(tmpdir(), prefix))
}

async function* changesOf(
  writer: ViewWriter,
  entries: AsyncIterable<LogEntry>,
  counts: Record<keyof UndoResult, number>,
): AsyncGenerator<Change> {
  for await (const [{ key, value, after }, stored] of writer.withStoredEntries(entries)) {
    if (isSameValue(stored?.value, value)) continue
    const isUntouched = stored === undefined || isSameValue(digestOf(stored.value), after)
    // One value that the view can no longer read must not keep all others from coming back.
    const isRestored = isUntouched && (value === null || writer.canIndex(key, value))
    counts[isRestored ? 'restored' : 'skipped']++
    if (isRestored) yield { key, value, ifRevision: stored?.revision ?? 0 }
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
  return (step) => {
    let cause: unknown = 'The store has not responded'
    const reason = () => new UnavailableError(`Timed out after ${timeoutMs} ms. ${messageOf(cause)}`, 'TIMEOUT')
    const { signal, release } = linkSignals([caller], { runtime, timeoutMs, reason })
    // The timer between two tries does not keep the process alive, and a store that is closing no longer does.
    const letExit = keepProcessAlive()
    const onTransient = (error: unknown) => (cause = error)
    return retry({ ...storeRetry, runtime, signal, timeoutMs: undefined, onTransient }, () => step(signal)).finally(
      () => {
        release()
        letExit()
      },
    )
  }
}
