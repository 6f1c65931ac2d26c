/**
 * Encodes the result or error of a job for its record, from which callers on other nodes read it.
 *
 * Invariants:
 * 1. A reader gets the same result as the coordinator, or an error with the same class, code and message.
 * 2. The pairs of a `toArray` job are stored in pieces that fit any store, and are encoded in time slices. If no caller
 *    on another node is known to wait for them, they are stored only if they are small.
 */
import { InvalidArgumentError, messageOf, QuorateError, RefusedError, UnavailableError } from '../../base/errors.js'
import { bytesToValue, valueToBytes } from '../../base/values/value-codec.js'
import type { KeyValue, KV } from '../../kv/kv.js'
import { JobCancelledError, JobFailedError, OutputExistsError, TaskError } from '../api/errors.js'
import type { JobResult, JobSummary } from '../api/job-result.js'
import type { ArrayResult } from '../api/output.js'
import { TimeSlice } from '../util/time-slice.js'
import { recordKey } from './job-record.js'

const pieceBytes = 256 * 1024
const pairsPerBatch = 500

type Pairs = ArrayResult['pairs']

/**
 * Fragments of encoded pairs. A null ends a batch that is decoded as a whole, and may have begun in an earlier piece.
 */
type Piece = (Uint8Array | null)[]

interface StoredOutcome {
  /** The name and the `id` of the job, for the list of jobs. */
  readonly job?: string
  readonly id?: string
  /** The result, without the pairs of an array output. */
  readonly result?: JobResult
  /** The number of keys that hold the pairs. Undefined if the pairs were not stored. */
  readonly pieces?: number
  readonly error?: {
    readonly kind: string
    readonly code: string
    readonly message: string
    readonly taskId?: string
    readonly attempts?: JobFailedError['attempts']
  }
}

/**
 * Encodes a result as the values to store: the head, followed by the pieces.
 * @param hasRemoteCaller whether a caller on another node waits for the result
 */
export async function encodeResult(result: JobResult, hasRemoteCaller: boolean): Promise<Uint8Array[]> {
  const { output } = result
  if (output.kind !== 'array') return [valueToBytes({ result } satisfies StoredOutcome)]
  const pieces: Uint8Array[] = []
  const timeSlice = new TimeSlice()
  let pending: Piece = []
  let bytes = 0
  const close = (): void => {
    if (pending.length > 0) pieces.push(valueToBytes(pending))
    pending = []
    bytes = 0
  }
  const { pairs } = output
  const withoutPairs = { ...result, output: { ...output, pairs: [] } }
  for (let at = 0; at < pairs.length; at += pairsPerBatch) {
    const batch = valueToBytes(pairs.slice(at, at + pairsPerBatch))
    if (!hasRemoteCaller && bytes + batch.length > pieceBytes)
      return [valueToBytes({ result: withoutPairs } satisfies StoredOutcome)]
    for (let done = 0; done < batch.length;) {
      if (bytes === pieceBytes) close()
      const fragment = batch.subarray(done, done + pieceBytes - bytes)
      pending.push(fragment)
      bytes += fragment.length
      done += fragment.length
    }
    pending.push(null)
    if (timeSlice.isExpired) await timeSlice.next()
  }
  close()
  return [valueToBytes({ result: withoutPairs, pieces: pieces.length } satisfies StoredOutcome), ...pieces]
}

/** Encodes the error that is stored in place of an outcome that the store has rejected. */
export function encodeRejection(error: unknown): Uint8Array[] {
  const message = `The store rejected the result of the job: ${messageOf(error)}`
  return encodeError(new InvalidArgumentError(message, 'RESULT_TOO_LARGE'))
}

export function encodeError(error: unknown): Uint8Array[] {
  const { code, message } = error instanceof QuorateError ? error : { code: 'JOB_FAILED', message: messageOf(error) }
  const known = [
    JobFailedError,
    JobCancelledError,
    OutputExistsError,
    InvalidArgumentError,
    UnavailableError,
    RefusedError,
  ]
  const kind = known.find((kind) => error instanceof kind)?.name ?? ''
  const failure =
    error instanceof JobFailedError
      ? { attempts: error.attempts, ...(error.taskId === undefined ? {} : { taskId: error.taskId }) }
      : {}
  const reason = error instanceof JobCancelledError ? messageOf(error.cause) : message
  return [valueToBytes({ error: { kind, code, message: reason, ...failure } } satisfies StoredOutcome)]
}

/** Adds the job's name and `id` to an encoded outcome. */
export function withJob([head, ...pieces]: Uint8Array[], { job, id }: { job: string; id?: string | undefined }) {
  return [valueToBytes({ ...(bytesToValue(head!) as StoredOutcome), job, id }), ...pieces]
}

export function summarizeOutcome(jobId: string, end: KeyValue): JobSummary {
  const { id = jobId, job, error } = bytesToValue(end.value) as StoredOutcome
  if (error === undefined) return { jobId: id, job, state: 'succeeded' }
  const { code, message } = error
  return { jobId: id, job, state: code === 'JOB_CANCELLED' ? 'cancelled' : 'failed', error: { code, message } }
}

/**
 * Reads the result of a job that has ended.
 * @throws the error with which the job failed
 */
export async function readOutcome(kv: KV, jobId: string, end: KeyValue, signal: AbortSignal): Promise<JobResult> {
  const { result, pieces, error } = bytesToValue(end.value) as StoredOutcome
  if (error !== undefined) throw errorOf(jobId, error)
  if (result === undefined)
    throw new UnavailableError(`The recorded outcome of job ${jobId} cannot be read`, 'UNKNOWN_JOB')
  if (result.output.kind !== 'array') return result
  if (pieces === undefined)
    throw new InvalidArgumentError(
      `Only the process that started job ${jobId} has its result: use toKv for a result that every node can read`,
      'RESULT_TOO_LARGE',
    )
  const pairs: Pairs[number][] = []
  const batch: Uint8Array[] = []
  for (let piece = 0; piece < pieces; piece++) {
    const found = await kv.get(recordKey(jobId, `end/${piece}`), { signal })
    if (found === undefined) throw new UnavailableError(`The result of job ${jobId} is no longer kept`, 'UNKNOWN_JOB')
    for (const fragment of bytesToValue(found.value) as Piece) {
      if (fragment !== null) batch.push(fragment)
      else pairs.push(...(bytesToValue(Buffer.concat(batch.splice(0))) as Pairs))
    }
  }
  return { ...result, output: { kind: 'array', pairs } }
}

function errorOf(
  jobId: string,
  { kind, code, message, taskId, attempts }: NonNullable<StoredOutcome['error']>,
): QuorateError {
  if (kind === JobCancelledError.name) return new JobCancelledError(jobId, new Error(message))
  if (kind === OutputExistsError.name) return new OutputExistsError(message)
  if (kind === InvalidArgumentError.name) return new InvalidArgumentError(message, code)
  if (kind === UnavailableError.name) return new UnavailableError(message, code)
  if (kind === RefusedError.name) return new RefusedError(code, message)
  // This is the attempt that the message quotes.
  const quoted = attempts?.find(({ at }) => typeof at === 'string') ?? attempts?.[0]
  const options = quoted && {
    cause: new TaskError({ ...quoted, at: quoted.at ?? undefined, stack: quoted.stack ?? undefined }),
  }
  return new JobFailedError(code, message, jobId, { taskId, attempts: attempts ?? [] }, options)
}
