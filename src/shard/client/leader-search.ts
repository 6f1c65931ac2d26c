/**
 * LeaderSearch asks the members of a group who leads it, while the node that a client took for the leader is silent.
 * The question is a request for the log time, which a leader of any release answers and a follower redirects.
 *
 * Invariant: it sends no operations, so suspecting a node that is only slow costs a few bytes.
 */
import { asBuffer } from '../../base/bytes.js'
import type { NodeId } from '../../base/node-id.js'
import { ReplyStatus, RequestKind } from '../../protocol/messages/kv-protocol.js'
import type { ClientContext } from './client-context.js'
import type { RequestChannel } from './request-channel.js'

export interface LeaderSearchOptions extends ClientContext {
  readonly channel: RequestChannel
  readonly newRequestId: () => number
  readonly onLeader: (group: number, leader: NodeId) => void
}

/** A question keeps its request id until it is answered, so that repeating it takes no memory. */
interface Question {
  readonly requestId: number
  readonly group: number
  readonly node: NodeId
}

export class LeaderSearch {
  readonly #options: LeaderSearchOptions
  readonly #byTarget = new Map<string, Question>()
  readonly #byId = new Map<number, Question>()

  constructor(options: LeaderSearchOptions) {
    this.#options = options
  }

  /** Asks each of these nodes once. `isAwaited` says whether a caller is waiting for the group. */
  ask(group: number, nodes: readonly NodeId[], isAwaited: boolean): void {
    const { channel, newRequestId } = this.#options
    for (const node of nodes) {
      const unanswered = this.#byTarget.get(`${group} ${node}`)
      // This node may need a relay too.
      if (unanswered !== undefined && isAwaited) channel.checkLink(node)
      const question = unanswered ?? { requestId: newRequestId(), group, node }
      this.#byTarget.set(`${group} ${node}`, question)
      this.#byId.set(question.requestId, question)
      channel.send(node, { requestId: question.requestId, kind: RequestKind.time, group }, new Uint8Array(0))
    }
  }

  /** Handles a reply, and returns whether it was the answer to a question. */
  receive(requestId: number, status: ReplyStatus, body: Uint8Array): boolean {
    const question = this.#byId.get(requestId)
    if (question === undefined) return false
    const { group, node } = question
    const { onLeader, onMapStale } = this.#options
    this.#byId.delete(requestId)
    this.#byTarget.delete(`${group} ${node}`)
    if (status === ReplyStatus.done) onLeader(group, node)
    else if (status === ReplyStatus.wrongGroup) onMapStale?.()
    else if (status === ReplyStatus.notLeader && body.length > 0) onLeader(group, asBuffer(body).toString('utf8'))
    return true
  }
}
