/**
 * Transfers the leadership of a group to another voter: at an operator's request, and for all groups that a node leads
 * before it closes.
 */

import { Reader, Writer } from '../base/codec.js'
import { InvalidArgumentError, UnavailableError } from '../base/errors.js'
import { type MemberId, type NodeId, nodeOf } from '../base/node-id.js'
import { isTransient } from '../base/retry.js'
import type { Runtime } from '../base/runtime.js'
import { pause, waitAtMost } from '../base/waiting.js'
import type { Host } from '../engine/host.js'
import type { Replica } from '../engine/replica.js'
import { isWorking } from '../raft/quorum.js'
import type { Consensus, PeerProgress } from '../raft/types.js'
import { withReason } from '../shard/client/operations.js'
import type { ClusterContext } from '../shard/router.js'
import type { RequestMessenger } from '../transport/rpc/messenger.js'

const transferMethod = 'transfer-leadership'
const TransferResponse = { done: 0, notLeader: 1, failed: 2, noVoter: 3 } as const
const attemptTimeoutMs = 1000
const pauseMs = 50
const busyPauseMs = 5

export interface TransferOptions extends Pick<ClusterContext, 'runtime' | 'messenger' | 'router'> {
  /** Explains what the node itself is waiting for; the text is added to a timeout error. */
  readonly whyWaiting: () => string | undefined
}

/** Asks the nodes in rotation until the group's leader has transferred leadership. See `Administration.transfer`. */
export async function requestTransfer(
  { runtime, messenger, router, whyWaiting }: TransferOptions,
  group: number,
  to: NodeId,
  timeoutMs: number,
  signal: AbortSignal | undefined,
): Promise<void> {
  const deadlineMs = runtime.nowMs() + timeoutMs
  const request = new Writer(80).varint(group).text(to).finish()
  for (let attempt = 0; ; attempt++) {
    if (signal?.aborted) throw signal.reason
    const remainingMs = deadlineMs - runtime.nowMs()
    if (remainingMs <= 0)
      throw new UnavailableError(
        withReason(
          `The leadership of group ${group} was not transferred to ${to} within ${timeoutMs} ms (this needs a direct connection to its leader)`,
          whyWaiting(),
        ),
        'TIMEOUT',
      )
    const nodes = router.map.nodes
    const address = router.addressOf(nodes[attempt % nodes.length]!.id)
    try {
      const reply =
        address === undefined
          ? undefined
          : await messenger.request(address, transferMethod, request, {
              timeoutMs: Math.min(remainingMs, attemptTimeoutMs),
              signal,
            })
      if (reply?.[0] === TransferResponse.done) return
      if (reply?.[0] === TransferResponse.noVoter)
        throw new InvalidArgumentError(`Node ${to} is not a voter of group ${group}, so it cannot lead the group`)
    } catch (error) {
      if (!isTransient(error, { idempotent: false })) throw error
    }
    if (attempt % nodes.length === nodes.length - 1) await pause(runtime, pauseMs)
  }
}

/** Registers the handler through which other nodes ask this node to transfer the leadership of a group. */
export function serveTransfers(messenger: RequestMessenger, host: Host): void {
  messenger.handle(transferMethod, async (_from, request) => {
    const reader = new Reader(request)
    const group = reader.varint()
    const to = reader.text()
    reader.end()
    const replica = host.replica(group)
    if (replica === undefined || replica.core.role !== 'leader') return Uint8Array.of(TransferResponse.notLeader)
    const member = replica.core.configuration.voters.find((voter) => nodeOf(voter) === to)
    if (member === undefined) return Uint8Array.of(TransferResponse.noVoter)
    if (member === replica.member) return Uint8Array.of(TransferResponse.done)
    // The caller keeps retrying, and each attempt would hold back the group's writes for an election timeout.
    if (!replica.core.progress().some((each) => each.peer === member && isWorking(each) && each.state !== 'snapshot'))
      return Uint8Array.of(TransferResponse.failed)
    return Uint8Array.of((await replica.transfer(member)) === null ? TransferResponse.done : TransferResponse.failed)
  })
}

/**
 * Transfers the leadership of every group that this node leads before it closes, so that no group has to wait for an
 * election. Takes at most `timeoutMs`.
 */
export async function transferAllLeadership(
  host: Pick<Host, 'replicas'>,
  runtime: Runtime,
  timeoutMs: number,
): Promise<void> {
  const led = host.replicas.filter(mustTransfer)
  if (led.length === 0) return
  let isLate = false
  const done = Promise.all(
    led.map(async (replica) => {
      // Another transfer may be in flight already, and may still fail.
      while (!isLate && mustTransfer(replica) && (await replica.transfer(successorOf(replica))) === 'busy')
        await pause(runtime, busyPauseMs)
    }),
  )
  await waitAtMost(runtime, timeoutMs, done)
  isLate = true
}

/**
 * Chooses the next leader. Groups with the same members get the same node, so that their leaders stay co-located
 * (balance/leader-colocation.ts). Null lets Raft choose.
 */
function successorOf({ core }: Replica): MemberId | null {
  const candidates = readySuccessors(core).map(({ peer }) => peer)
  return candidates.sort()[0] ?? null
}

/** The voters that could take over without stalling writes: they respond, and have been sent all committed entries. */
export function readySuccessors(core: Consensus): PeerProgress[] {
  const voters = core.progress().filter(({ peer }) => core.configuration.voters.includes(peer))
  return voters
    .filter(isWorking)
    .filter(({ state, nextIndex }) => state === 'replicate' && nextIndex > core.commitIndex)
}

/**
 * Whether a replica leads a group that has other voters. That includes a leader that was just removed: its removal may
 * be in no log but its own, and without that entry no other voter could be elected.
 */
function mustTransfer({ stopped, core, member }: Replica): boolean {
  return !stopped && core.role === 'leader' && core.configuration.voters.some((voter) => voter !== member)
}
