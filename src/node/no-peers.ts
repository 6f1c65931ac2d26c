/** The identity and the messenger of a process that is not part of a cluster. */
import { UnavailableError } from '../base/errors.js'
import type { MessengerFace } from '../transport/rpc/messenger.js'

export const localNodeId = 'local'

/** A local store has no peers, so this messenger sends nothing and rejects every request. */
export const noMessenger: MessengerFace = {
  address: localNodeId,
  send: () => {},
  onMessage: () => {},
  request: (to) => Promise.reject(new UnavailableError(`${to} cannot be reached from a store without replication`)),
  handle: () => {},
  flush: () => {},
  open: async () => {},
  close: async () => {},
}
