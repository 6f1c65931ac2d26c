/**
 * Maps the `id` that an application gives a job to the generated ids of its runs. A run's id is a hash of that `id`
 * followed by its start time, so its record is found by a scan, and no state of one run is mistaken for another's.
 *
 * Invariant: an `id` has at most one run that has not ended.
 */
import { createHash } from 'node:crypto'
import { asBuffer } from '../../base/bytes.js'
import { InvalidArgumentError } from '../../base/errors.js'
import type { KV } from '../../kv/kv.js'
import type { Transaction } from '../../kv/transaction.js'
import { jobRecordPrefix } from '../../protocol/keys/reserved-keys.js'
import { isGeneratedId } from '../api/job-options.js'
import type { RunnerContext } from '../api/runner-context.js'
import { type JobSpec, specMessage } from '../protocol/record-messages.js'
import { recordKey } from './job-record.js'

// A generated id has 32 hexadecimal digits.
const hashDigits = 20
const timeDigits = 12

const hashOf = (id: string): string => createHash('sha256').update(id).digest('hex').slice(0, hashDigits)

/** Returns the id of a new run. It sorts after that of the latest run, even if this node's clock is behind. */
function nextRunId(id: string, latest: string | undefined, nowMs: number): string {
  const latestMs = latest === undefined ? 0 : Number.parseInt(latest.slice(hashDigits), 16)
  const startMs = Math.max(Math.floor(nowMs), latestMs + 1)
  return hashOf(id) + startMs.toString(16).padStart(timeDigits, '0')
}

/** Returns the generated id of the latest recorded run with this id, which may itself be a generated one. */
export async function latestRun(store: KV | Transaction, id: string): Promise<string | undefined> {
  if (isGeneratedId(id) && (await store.get(recordKey(id, 'options')))) return id
  // The keys of a record have the id of its run as their `{tag}`.
  for await (const key of store.keys({ prefix: `${jobRecordPrefix}{${hashOf(id)}`, reverse: true, limit: 1 }))
    return /\{(.*)\}/.exec(asBuffer(key).toString())![1]
  return undefined
}

/**
 * Finds the running job with the spec's id, or reserves a new run. A reservation is a record that expires soon, unless
 * a coordinator rewrites it.
 * @throws InvalidArgumentError `JOB_ID_IN_USE` if the running job computes something else
 */
export function reserveRun({ kv, runtime, timing }: RunnerContext, spec: JobSpec, signal: AbortSignal) {
  const reserve = async (tx: Transaction): Promise<{ readonly jobId: string; readonly isNew: boolean }> => {
    const latest = await latestRun(tx, spec.id!)
    const running = latest && (await tx.get(recordKey(latest, 'options')))
    if (running) {
      requireSameWork(specMessage.decode(running.value), spec)
      return { jobId: latest, isNew: false }
    }
    const jobId = nextRunId(spec.id!, latest, runtime.wallClockMs())
    tx.put(recordKey(jobId, 'options'), specMessage.encode(spec), { ttlMs: timing.coordinatorTimeoutMs })
    return { jobId, isNew: true }
  }
  return kv.transaction(reserve, { signal })
}

/** Frees the id of a run that has not begun. A record that a coordinator has written has a longer TTL, and stays. */
export async function dropReservation({ kv, timing }: RunnerContext, jobId: string): Promise<void> {
  const key = recordKey(jobId, 'options')
  const entry = await kv.get(key)
  if (entry?.version === 1 && ((await kv.ttlMs(key)) ?? 0) <= timing.coordinatorTimeoutMs)
    await kv.delete(key, { ifRevision: entry.revision })
}

/** Compares the fields in their encoded form, because `running` has been decoded and `wanted` has not. */
function requireSameWork(running: JobSpec, wanted: JobSpec): void {
  for (const name of ['job', 'params', 'before', 'input', 'output'] as const)
    if (Buffer.compare(specMessage.encode(running), specMessage.encode({ ...running, [name]: wanted[name] })) !== 0)
      throw new InvalidArgumentError(
        `The running job ${JSON.stringify(wanted.id)} differs in \`${name === 'before' ? 'input' : name}\`: choose another id, or follow or cancel that job with \`job(id)\``,
        'JOB_ID_IN_USE',
      )
}
