/**
 * The client side of a job that another node coordinates: handing it over, following its progress, reading its result
 * and cancelling it.
 *
 * Invariant: the job's record in the store is the source of truth. The coordinator is polled only to learn of changes
 * without delay.
 */

import { InvalidArgumentError, OutcomeUnknownError, UnavailableError } from '../base/errors.js'
import { retry } from '../base/retry.js'
import { linkSignals } from '../base/signals.js'
import { pause } from '../base/waiting.js'
import { JobCancelledError, JobFailedError } from './api/errors.js'
import type { JobEvent } from './api/events.js'
import type { JobResult } from './api/job-result.js'
import type { PeerAddress, RunnerContext } from './api/runner-context.js'
import { RecordMethod } from './protocol/methods.js'
import {
  cancelRequest,
  eventsReply,
  eventsRequest,
  followReply,
  followRequest,
  startReply,
  startRequest,
} from './protocol/record-messages.js'
import { encodeError, readOutcome, withJob } from './record/job-outcome.js'
import { describeNeeds } from './record/job-reach.js'
import { JobRecord, type OrphanedJob, readRecord } from './record/job-record.js'
import { storeRetry } from './util/store-retry.js'

interface FollowOptions extends RunnerContext {
  readonly jobId: string
  readonly emit: (event: JobEvent) => void
}

/** How long the coordinator holds a long poll before it responds that nothing has changed. */
export const followWaitMs = 2000
/** A job that has just started may not be in the store yet. After this time without a record, the nodes are asked. */
const recordGraceMs = 2000

export const unknownJob = (jobId: string) =>
  new InvalidArgumentError(`There is no job ${jobId}, or its result is no longer kept`, 'UNKNOWN_JOB')

/** Asks each node in turn to coordinate a job. Resolves to the address of the first that accepts, if any does. */
export async function handOverJob(
  { messenger, timing }: RunnerContext,
  job: Parameters<typeof startRequest.encode>[0],
  nodes: readonly PeerAddress[],
  signal: AbortSignal,
): Promise<string | undefined> {
  for (const { address } of nodes) {
    // The signal does not abort the request: a job that the node has accepted must be cancelled on that node.
    try {
      const options = { timeoutMs: timing.nodeTimeoutMs }
      const reply = await messenger.request(address, RecordMethod.start, startRequest.encode(job), options)
      if (startReply.decode(reply).isAccepted) return address
    } catch {
      // The node is unreachable or overloaded. If it has started the job anyway, only one node gets the job's record.
      signal.throwIfAborted()
    }
  }
  return undefined
}

/**
 * Waits for the job's result, and emits its events meanwhile.
 * @param address the address of the job's coordinator, if it is known
 * @throws the error with which the job failed
 */
export async function followRemoteJob(
  options: FollowOptions,
  signal: AbortSignal,
  address?: string,
): Promise<JobResult> {
  const { kv, runtime, jobId, timing } = options
  // How long the job may be without a coordinator. This is generous because all nodes may be restarting.
  const orphanTimeoutMs = timing.coordinatorTimeoutMs * 4
  // A caller that has started the job gets its events from the first on, and any other caller only the new ones.
  const position: PollPosition = { seen: 0, received: address === undefined ? undefined : 0 }
  let polledAddress: string | undefined
  const poll = async (coordinator: string): Promise<void> => {
    if (polledAddress !== undefined && polledAddress !== coordinator) position.received = 0
    polledAddress = coordinator
    await pollEvents(options, coordinator, position, signal)
  }
  if (address !== undefined) await poll(address)
  let lastSeenMs = runtime.nowMs()
  let isKnown = address !== undefined
  let isUnknownToAll = false
  for (;;) {
    signal.throwIfAborted()
    const record = await retry({ ...storeRetry, runtime, timeoutMs: orphanTimeoutMs, signal }, () =>
      readRecord(kv, jobId, signal),
    ).catch((cause) => {
      if (signal.aborted || !(cause instanceof UnavailableError)) throw cause
      const message = `The store is unavailable, and job ${jobId} may still succeed: follow it with \`job(id)\``
      throw new UnavailableError(message, cause.code, { cause })
    })
    if (record.end !== undefined) return readOutcome(kv, jobId, record.end, signal)
    const silentMs = runtime.nowMs() - lastSeenMs
    if (record.owner !== undefined) {
      isKnown = true
      // The last poll of this node has returned, yet it still owns the job: it may have restarted and forgotten the
      // job. The pause avoids a busy loop.
      if (record.owner.address === polledAddress) await pause(runtime, timing.heartbeatMs / 4, signal)
      await poll(record.owner.address)
      lastSeenMs = runtime.nowMs()
      continue
    }
    const spec = record.orphan?.spec
    if (spec === undefined && silentMs > recordGraceMs) {
      if (isKnown)
        throw new JobFailedError(
          'COORDINATOR_LOST',
          'The node that coordinated the job is gone, and no other node knows the job: run it again',
          jobId,
        )
      if (isUnknownToAll) throw unknownJob(jobId)
      // If the job has ended just now, the next read of its record shows that.
      isUnknownToAll = !(await isRunningOnAnyNode(options, signal))
      if (!isUnknownToAll) lastSeenMs = runtime.nowMs()
    }
    if (spec?.input.kind === 'process')
      throw new JobFailedError(
        'COORDINATOR_LOST',
        'The process that started the job is gone, and only that process had the input: run the job again',
        jobId,
      )
    if (silentMs > orphanTimeoutMs)
      throw new JobFailedError(
        'COORDINATOR_LOST',
        `The node that coordinated the job is gone, and no other node could continue it for ${orphanTimeoutMs} ms: ${spec ? describeNeeds(jobId, spec) : 'run it again'}`,
        jobId,
      )
    await pause(runtime, timing.heartbeatMs / 2, signal)
  }
}

/** How many progress events of the job, and how many task events of its coordinator, a follower has. */
interface PollPosition {
  seen: number
  received: number | undefined
}

/** Long-polls a coordinator for events until the job ends or the node is unreachable, and advances `position`. */
async function pollEvents(
  options: FollowOptions,
  address: string,
  position: PollPosition,
  signal: AbortSignal,
): Promise<void> {
  const { messenger, runtime, jobId, timing, emit } = options
  const poll = async () => {
    const payload = eventsRequest.encode({ jobId, ...position })
    const requestOptions = { timeoutMs: followWaitMs * 2, signal }
    return eventsReply.decode(await messenger.request(address, RecordMethod.events, payload, requestOptions))
  }
  try {
    for (;;) {
      const { hasEnded, seen, progress, received, events } = await poll()
      for (const { kind, ...event } of events) emit({ type: kind, ...event } as JobEvent)
      if (progress !== undefined && seen !== position.seen) emit({ type: 'progress', ...progress })
      position.seen = seen
      position.received = received
      if (hasEnded) return
    }
  } catch {
    signal.throwIfAborted()
    await pause(runtime, timing.heartbeatMs / 2, signal)
  }
}

/** Whether any node is running the job. A busy node may do so before it has written the job's record. */
async function isRunningOnAnyNode({ messenger, jobId, peers }: FollowOptions, signal: AbortSignal): Promise<boolean> {
  const payload = followRequest.encode({ jobId, seen: 0 })
  const responses = peers().map(async ({ address }) => {
    const reply = await messenger.request(address, RecordMethod.follow, payload, {
      timeoutMs: followWaitMs * 2,
      signal,
    })
    return !followReply.decode(reply).hasEnded
  })
  return (await Promise.allSettled(responses)).some((response) => response.status === 'fulfilled' && response.value)
}

/**
 * Cancels the job on whichever node coordinates it, and waits until it has ended. Resolves to the job's result if the
 * cancellation came too late.
 * @throws OutcomeUnknownError if no node could be reached in time
 */
export async function cancelRemoteJob(
  options: FollowOptions,
  reason: string,
  timeoutMs: number,
): Promise<JobResult | undefined> {
  const { kv, messenger, runtime, jobId, timing, peers } = options
  const payload = cancelRequest.encode({ jobId, reason: reason.slice(0, 10_000) })
  using limited = linkSignals([], { runtime, timeoutMs, reason: () => undefined })
  const { signal } = limited
  const sendCancel = ({ address }: { readonly address: string }): Promise<unknown> =>
    messenger.request(address, RecordMethod.cancel, payload, { timeoutMs: timeoutMs / 2, signal }).catch(() => {})
  const takeoverDeadlineMs = runtime.nowMs() + timing.record.claimMs + 2 * timing.nodeTimeoutMs
  for (let hasBroadcast = false; !signal.aborted;) {
    const record = await readRecord(kv, jobId, signal).catch(() => undefined)
    if (record?.end !== undefined) return await readOutcome(kv, jobId, record.end, signal).catch(() => undefined)
    if (record?.owner !== undefined) await sendCancel(record.owner)
    else if (!hasBroadcast) {
      // A node may be running the job without having recorded its ownership yet.
      await Promise.all(peers().map(sendCancel))
      hasBroadcast = true
    } else if (record !== undefined && (record.orphan === undefined || record.orphan.spec.input.kind === 'process'))
      return undefined
    // No node may ever be able to continue the job, which would then keep its id and its view for a week.
    else if (record?.orphan && !record.orphan.spec.commit && runtime.nowMs() > takeoverDeadlineMs)
      await endOrphan(options, record.orphan, reason).catch(() => {})
    // If another node takes the job over, the next iteration sends the request to that node.
    await pause(runtime, timing.heartbeatMs / 4)
  }
  throw new OutcomeUnknownError(
    `No node could be reached to cancel job ${jobId}, so it may still be running: cancel it again later`,
  )
}

async function endOrphan(options: FollowOptions, orphan: OrphanedJob, reason: string): Promise<void> {
  const { timing, messenger, jobId } = options
  const record = await JobRecord.takeOver({ ...options, timing: timing.record, address: messenger.address }, orphan)
  await record?.end(withJob(encodeError(new JobCancelledError(jobId, new Error(reason))), orphan.spec))
}
