/**
 * How a job ended, as its record keeps it for those who ask on other nodes.
 *
 * Invariants:
 * 1. Whoever asks gets the result that the coordinator had, or an error of the same class, code and message.
 * 2. What a `toArray` brings is kept in pieces that any store takes, and encoded a little at a time. When nobody but
 *    the process that has the result is known to want it, only a small one is kept.
 */
import { InvalidArgumentError, messageOf, QuorateError, UnavailableError } from '../../base/errors.js'
import type { KeyValue, KV } from '../../engine/kv/kv.js'
import { JobCancelledError, JobFailedError, OutputExistsError } from '../api/errors.js'
import type { JobResult } from '../api/job-options.js'
import type { ArrayResult } from '../api/output.js'
import { Turn } from '../util/time-slice.js'
import { bytesToValue, valueToBytes } from '../util/value-codec.js'
import { recordKey } from './job-record.js'

const pieceBytes = 256 * 1024
const pairsAtOnce = 500

type Pairs = ArrayResult['pairs']

/** Bytes of encoded pairs; null ends those that are decoded together, which may have begun in an earlier piece. */
type Piece = (Uint8Array | null)[]

interface End {
  /** All but the pairs of an array. */
  readonly result?: JobResult
  /** In how many keys these are; undefined: they were not kept. */
  readonly pieces?: number
  readonly error?: {
    readonly kind: string
    readonly code: string
    readonly message: string
    readonly taskId?: string
    readonly attempts?: JobFailedError['attempts']
  }
}

/** The values to keep, the head first. `isWanted`: somebody else waits for the result. */
export async function encodeResult(result: JobResult, isWanted: boolean): Promise<Uint8Array[]> {
  const { output } = result
  if (output.kind !== 'array') return [valueToBytes({ result } satisfies End)]
  const pieces: Uint8Array[] = []
  const turn = new Turn()
  let pending: Piece = []
  let bytes = 0
  const close = (): void => {
    if (pending.length > 0) pieces.push(valueToBytes(pending))
    pending = []
    bytes = 0
  }
  const { pairs } = output
  const rest = { ...result, output: { ...output, pairs: [] } }
  for (let at = 0; at < pairs.length; at += pairsAtOnce) {
    const part = valueToBytes(pairs.slice(at, at + pairsAtOnce))
    if (!isWanted && bytes + part.length > pieceBytes) return [valueToBytes({ result: rest } satisfies End)]
    for (let done = 0; done < part.length; ) {
      if (bytes === pieceBytes) close()
      const some = part.subarray(done, done + pieceBytes - bytes)
      pending.push(some)
      bytes += some.length
      done += some.length
    }
    pending.push(null)
    if (turn.isOver) await turn.next()
  }
  close()
  return [valueToBytes({ result: rest, pieces: pieces.length } satisfies End), ...pieces]
}

/** What is kept in place of an end that the store does not take. */
export function encodeRefusal(error: unknown): Uint8Array[] {
  const why = `the store does not take the result of the job: ${messageOf(error)}`
  return encodeError(new InvalidArgumentError(why, 'RESULT_TOO_LARGE'))
}

export function encodeError(error: unknown): Uint8Array[] {
  const { code, message } = error instanceof QuorateError ? error : { code: 'JOB_FAILED', message: messageOf(error) }
  const known = [JobFailedError, JobCancelledError, OutputExistsError, InvalidArgumentError, UnavailableError]
  const kind = known.find((kind) => error instanceof kind)?.name ?? ''
  const failure =
    error instanceof JobFailedError
      ? { attempts: error.attempts, ...(error.taskId === undefined ? {} : { taskId: error.taskId }) }
      : {}
  const reason = error instanceof JobCancelledError ? messageOf(error.cause) : message
  return [valueToBytes({ error: { kind, code, message: reason, ...failure } } satisfies End)]
}

/** The result of a job that has ended. @throws the error with which it has */
export async function readEnd(kv: KV, jobId: string, end: KeyValue, signal: AbortSignal): Promise<JobResult> {
  const { result, pieces, error } = bytesToValue(end.value) as End
  if (error !== undefined) throw errorOf(jobId, error)
  if (result === undefined) throw new UnavailableError(`the end of job ${jobId} cannot be read`, 'UNKNOWN_JOB')
  if (result.output.kind !== 'array') return result
  if (pieces === undefined)
    throw new InvalidArgumentError(
      `the result of job ${jobId} is with the process that started it: choose toKv for one that all are to read`,
      'RESULT_TOO_LARGE',
    )
  const pairs: Pairs[number][] = []
  const part: Uint8Array[] = []
  for (let piece = 0; piece < pieces; piece++) {
    const found = await kv.get(recordKey(jobId, `end/${piece}`), { signal })
    if (found === undefined) throw new UnavailableError(`the result of job ${jobId} is no longer kept`, 'UNKNOWN_JOB')
    for (const some of bytesToValue(found.value) as Piece) {
      if (some !== null) part.push(some)
      else pairs.push(...(bytesToValue(Buffer.concat(part.splice(0))) as Pairs))
    }
  }
  return { ...result, output: { kind: 'array', pairs } }
}

function errorOf(jobId: string, { kind, code, message, taskId, attempts }: NonNullable<End['error']>): QuorateError {
  if (kind === JobCancelledError.name) return new JobCancelledError(jobId, new Error(message))
  if (kind === OutputExistsError.name) return new OutputExistsError(message)
  if (kind === InvalidArgumentError.name) return new InvalidArgumentError(message, code)
  if (kind === UnavailableError.name) return new UnavailableError(message, code)
  return new JobFailedError(code, message, jobId, { taskId, attempts: attempts ?? [] })
}
