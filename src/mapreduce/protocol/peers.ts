/** How the nodes that run a job address and reach each other. */
import type { MessengerFace } from '../../transport/rpc/messenger.js'

/** A node that may run tasks. */
export interface PeerAddress {
  /** The id of the node. */
  readonly id: string
  /** The address at which the transport reaches the node. */
  readonly address: string
}

/** The part of a messenger that MapReduce uses. */
export type JobMessenger = Pick<MessengerFace, 'address' | 'request' | 'handle'>
