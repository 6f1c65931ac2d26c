/**
 * A job that another node coordinates, as seen from here: its progress, its result, and how to cancel it.
 *
 * Invariant: what is said of the job comes from its record; who coordinates it is asked only to be told at once.
 */
import { InvalidArgumentError, OutcomeUnknownError } from '../base/errors.js'
import { pause } from '../base/pacer.js'
import { retry } from '../base/retry.js'
import type { Runtime } from '../base/runtime.js'
import { linkSignals } from '../base/signals.js'
import type { KV } from '../engine/kv/kv.js'
import { JobFailedError } from './api/errors.js'
import type { JobEvent } from './api/events.js'
import type { JobResult } from './api/job-options.js'
import type { JobMessenger, PeerAddress } from './protocol/peers.js'
import {
  cancelRequest,
  followReply,
  followRequest,
  type JobSpec,
  RecordMethod,
  startReply,
  startRequest,
} from './protocol/record-messages.js'
import { readEnd } from './record/job-outcome.js'
import { readRecord } from './record/job-record.js'

export interface FollowOptions {
  readonly kv: KV
  readonly messenger: JobMessenger
  readonly runtime: Runtime
  readonly jobId: string
  readonly heartbeatMs: number
  /** A job that nobody coordinates for so long has come to its end. */
  readonly orphanTimeoutMs: number
  /** The nodes that may have the job. */
  readonly peers: () => readonly PeerAddress[]
  readonly emit: (event: JobEvent) => void
}

/** How long the coordinator may wait before it answers that there is nothing new. */
export const followWaitMs = 2000
/** A job that was just started may not be in the store yet. After this time the nodes are asked for it. */
const unknownMs = 2000

/** Asks each node in turn to coordinate a job. Resolves to the address of the first that accepts, if any does. */
export async function handOverJob(
  messenger: JobMessenger,
  job: { readonly jobId: string; readonly spec: JobSpec },
  nodes: readonly PeerAddress[],
  timeoutMs: number,
  signal: AbortSignal,
): Promise<string | undefined> {
  const payload = startRequest.encode(job)
  for (const { address } of nodes) {
    try {
      // The signal does not abort the request: a job that the node has accepted must be cancelled on that node.
      const reply = await messenger.request(address, RecordMethod.start, payload, { timeoutMs })
      if (startReply.decode(reply).isTaken) return address
    } catch {
      // The node is unreachable or overloaded. If it has started the job anyway, only one node gets the job's record.
      signal.throwIfAborted()
    }
  }
  return undefined
}

/**
 * Resolves to the job's result. `address`: of who coordinates it, if that is known.
 * @throws the job's error
 */
export async function followJob(options: FollowOptions, signal: AbortSignal, address?: string): Promise<JobResult> {
  const { kv, runtime, jobId, heartbeatMs, orphanTimeoutMs } = options
  let seen = 0
  let asked: string | undefined
  const ask = async (of: string): Promise<void> => {
    asked = of
    seen = await hearProgress(options, of, seen, signal)
  }
  if (address !== undefined) await ask(address)
  let lastSeenMs = runtime.nowMs()
  let isKnown = address !== undefined
  let isNowhere = false
  for (;;) {
    signal.throwIfAborted()
    const record = await retry({ runtime, idempotent: true, delayMs: 200, timeoutMs: orphanTimeoutMs, signal }, () =>
      readRecord(kv, jobId, signal),
    )
    if (record.end !== undefined) return readEnd(kv, jobId, record.end, signal)
    const silentMs = runtime.nowMs() - lastSeenMs
    if (record.owner !== undefined) {
      isKnown = true
      // It has said that the job is over, and that is not so: it was started anew, and knows nothing of it.
      if (record.owner.address === asked) await pause(runtime, heartbeatMs / 4, signal)
      await ask(record.owner.address)
      lastSeenMs = runtime.nowMs()
      continue
    }
    const spec = record.orphan?.spec
    if (spec === undefined && silentMs > unknownMs) {
      if (isKnown)
        throw new JobFailedError(
          'COORDINATOR_LOST',
          'the node that ran the job is gone, and no other knows of it',
          jobId,
        )
      if (isNowhere)
        throw new InvalidArgumentError(`there is no job ${jobId}, or its result is no longer kept`, 'UNKNOWN_JOB')
      // Should it have ended just now, its record says so.
      isNowhere = !(await isRunSomewhere(options, signal))
      if (!isNowhere) lastSeenMs = runtime.nowMs()
    }
    if (spec?.input.kind === 'own')
      throw new JobFailedError(
        'COORDINATOR_LOST',
        'the process that started the job is gone, and with it the input, which only that had',
        jobId,
      )
    if (silentMs > orphanTimeoutMs)
      throw new JobFailedError(
        'COORDINATOR_LOST',
        `the node that ran the job is gone, and for ${orphanTimeoutMs} ms no other could go on: the files are on ${spec?.host}`,
        jobId,
      )
    await pause(runtime, heartbeatMs / 2, signal)
  }
}

/** Hears of whoever coordinates the job until it is over, or that one cannot be reached. Gives how much was told. */
async function hearProgress(
  options: FollowOptions,
  address: string,
  told: number,
  signal: AbortSignal,
): Promise<number> {
  const { messenger, runtime, jobId, heartbeatMs, emit } = options
  let seen = told
  try {
    for (;;) {
      const reply = await messenger.request(address, RecordMethod.follow, followRequest.encode({ jobId, seen }), {
        timeoutMs: followWaitMs * 2,
        signal,
      })
      const { hasEnded, seen: now, progress } = followReply.decode(reply)
      if (progress !== undefined && now !== seen) emit({ type: 'progress', ...progress })
      seen = now
      if (hasEnded) return seen
    }
  } catch {
    signal.throwIfAborted()
    await pause(runtime, heartbeatMs / 2, signal)
  }
  return seen
}

/** Whether a node runs the job, which a busy one may do before it stands in the store. */
async function isRunSomewhere({ messenger, jobId, peers }: FollowOptions, signal: AbortSignal): Promise<boolean> {
  const payload = followRequest.encode({ jobId, seen: 0 })
  const answers = peers().map(async ({ address }) => {
    const reply = await messenger.request(address, RecordMethod.follow, payload, {
      timeoutMs: followWaitMs * 2,
      signal,
    })
    return !followReply.decode(reply).hasEnded
  })
  return (await Promise.allSettled(answers)).some((answer) => answer.status === 'fulfilled' && answer.value)
}

/**
 * Cancels the job wherever it is coordinated, and resolves when it has ended: to its result, if it was too late.
 * @throws OutcomeUnknownError when nobody could be told in time
 */
export async function cancelFollowed(
  options: FollowOptions,
  reason: string,
  timeoutMs: number,
): Promise<JobResult | undefined> {
  const { kv, messenger, runtime, jobId, heartbeatMs, peers } = options
  const payload = cancelRequest.encode({ jobId, reason: reason.slice(0, 10_000) })
  const { signal, release } = linkSignals([], { runtime, timeoutMs, reason: () => undefined })
  const tell = ({ address }: { readonly address: string }): Promise<unknown> =>
    messenger.request(address, RecordMethod.cancel, payload, { timeoutMs: timeoutMs / 2, signal }).catch(() => {})
  try {
    for (let areAllTold = false; !signal.aborted; ) {
      const record = await readRecord(kv, jobId, signal).catch(() => undefined)
      if (record?.end !== undefined) return await readEnd(kv, jobId, record.end, signal).catch(() => undefined)
      if (record?.owner !== undefined) await tell(record.owner)
      else if (!areAllTold) {
        // A node may run it that has not written that yet.
        await Promise.all(peers().map(tell))
        areAllTold = true
      } else if (record !== undefined && (record.orphan === undefined || record.orphan.spec.input.kind === 'own'))
        return undefined
      // Whoever takes the job over is told next.
      await pause(runtime, heartbeatMs / 4)
    }
  } finally {
    release()
  }
  throw new OutcomeUnknownError(`no node could be told to cancel job ${jobId}: it may go on`)
}
