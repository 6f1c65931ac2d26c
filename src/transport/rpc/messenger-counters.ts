/** The counters of a Messenger. They are plain numbers that only increase, so that counting is nearly free. */
export class MessengerCounters {
  framesSent = 0
  bytesSent = 0
  messagesSent = 0
  framesReceived = 0
  bytesReceived = 0
  messagesReceived = 0
  /** Requests that this node sent. */
  requestsSent = 0
  /** Requests that got no reply in time. */
  requestsTimedOut = 0
  /** Incoming requests for which a handler was called. */
  requestsHandled = 0
  /** Incoming requests that were duplicates of one whose handler was still running. */
  requestsRepeated = 0
  /** Incoming or outgoing requests that were rejected because a limit was reached. */
  requestsOverloaded = 0
  /** Replies that matched no pending request: late, duplicated, or meant for an earlier run of this node. */
  repliesIgnored = 0
  /** One-way messages that were not sent, because the messenger was not open or a limit was reached. */
  messagesDropped = 0
  /** Chunks that were retransmitted because they were not acknowledged. */
  chunksResent = 0
  /** Chunked messages that this node stopped sending, after too many retransmissions or a refusal. */
  bulkAbandoned = 0
  /** Chunked messages that this node refused or dropped, because of a limit or a timeout. */
  bulkDropped = 0
  /** Handlers that threw something other than a QuorateError. */
  handlerErrors = 0
  badChecksum = 0
  malformed = 0
  wrongProtocol = 0
  wrongCluster = 0
  wrongNode = 0
  unknownChannel = 0
  unknownMethod = 0
  /** Sections that were rejected because the sender or this node had no cluster id yet. */
  notOpen = 0
  /** Messages and requests that a client had no permission to send. */
  notAllowed = 0
  /** Refusals that this node received from other nodes. */
  refusedByPeer = 0
}
