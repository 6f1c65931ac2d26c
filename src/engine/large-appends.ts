/**
 * LargeAppends keeps a replica's append requests to one peer in order when one of them is larger than a frame.
 *
 * Such a request travels in chunks, and smaller messages overtake it. The follower would reject those, and the leader
 * would send the large entry again after every heartbeat, until the copies had filled the link.
 *
 * Invariants:
 * 1. No append request of a replica is sent while an earlier one is in the bulk lane. Heartbeats, votes and the
 *    requests of other groups are not delayed.
 * 2. Only requests of one term and session are held, so the leader's send window limits them.
 */
import type { MemberId } from '../base/node-id.js'
import type { AppendRequest } from '../raft/types.js'
import type { TransferObserver } from '../transport/rpc/messenger-types.js'
import type { Replica } from './replica.js'

export class LargeAppends {
  readonly #held = new Map<Replica, AppendRequest[]>()

  /** Returns false if the request may be sent now. An empty one is dropped, because the leader repeats it. */
  hold(replica: Replica, request: AppendRequest): boolean {
    const held = this.#held.get(replica)
    if (held === undefined) return false
    if (held[0]?.term !== request.term || held[0].session !== request.session) held.length = 0
    if (request.entries.length > 0) held.push(request)
    return true
  }

  /** Returns the observer for a bundle that ends with a message of `replica`. `release` gets the held requests. */
  observe(replica: Replica, to: MemberId, release: (held: readonly AppendRequest[]) => void): TransferObserver {
    const held: AppendRequest[] = []
    return {
      onStart: () => this.#held.set(replica, held),
      onProgress: () => replica.core.peerReceiving?.(to),
      onEnd: (isDelivered) => {
        this.#held.delete(replica)
        // The follower would reject whatever follows a lost request.
        if (isDelivered) release(held)
      },
    }
  }
}
