/**
 * Checks that a message is well-formed before the algorithm sees it. These checks do not depend on the replica's state.
 *
 * 1. Terms and indexes are integers that are small enough to be incremented safely.
 * 2. Entries directly follow the previous index. Their terms never decrease and never exceed the message's term.
 * 3. A configuration entry holds a valid configuration with at least one voter.
 * 4. The only messages that a replica sends to itself are the votes and acknowledgements that wait for its disk.
 */
import { decodeConfiguration } from './message-codec.js'
import { type AppendRequest, EntryKind, type Message } from './types.js'

/** Terms, indexes and counters above this are rejected, so that adding to them always gives an exact result. */
export const maxCounter = 2 ** 52

const maxKind = Math.max(...Object.values(EntryKind))

function isCounter(value: number): boolean {
  return Number.isSafeInteger(value) && value >= 0 && value <= maxCounter
}

/** Whether an index and a term form a valid log position. The index is 0 exactly when the term is 0. */
function isPosition(index: number, term: number, termLimit: number): boolean {
  return isCounter(index) && isCounter(term) && term <= termLimit && (index === 0) === (term === 0)
}

function isConfiguration(data: Uint8Array): boolean {
  try {
    return decodeConfiguration(data).voters.length > 0
  } catch {
    return false
  }
}

function isWellFormedAppend(message: AppendRequest): boolean {
  const { previousIndex, entries } = message
  if (!isPosition(previousIndex, message.previousTerm, message.term)) return false
  if (!isCounter(message.commitIndex) || !isCounter(message.session) || !isCounter(message.sequence)) return false
  if (!isCounter(previousIndex + entries.length)) return false
  let term = message.previousTerm
  let index = previousIndex
  for (const entry of entries) {
    index++
    if (entry.index !== index || !(entry.term >= term) || !(entry.term <= message.term)) return false
    if (entry.term !== term) {
      if (!isCounter(entry.term) || entry.term === 0) return false
      term = entry.term
    }
    if (!(entry.kind >= 0 && entry.kind <= maxKind)) return false
    if (entry.kind === EntryKind.configuration && !isConfiguration(entry.data)) return false
  }
  return true
}

/** Whether a message is well-formed and may be processed. */
export function isWellFormed(message: Message): boolean {
  if (!isCounter(message.term)) return false
  const isToItself = message.from === message.to
  if (isToItself && message.type !== 'vote-reply' && message.type !== 'append-reply') return false
  // Term 0 precedes the first election, so only a rejection can carry it.
  if (message.term === 0 && message.type !== 'pre-vote-reply' && message.type !== 'vote-reply') return false
  switch (message.type) {
    case 'pre-vote-request':
    case 'vote-request':
      // A candidate's last entry is from an earlier term than the one in which it campaigns.
      return isPosition(message.lastIndex, message.lastTerm, message.term - 1) && isCounter(message.sequence)
    case 'pre-vote-reply':
    case 'vote-reply':
      return isCounter(message.sequence)
    case 'append-request':
      return isWellFormedAppend(message)
    case 'append-reply':
      if (!isCounter(message.session) || !isCounter(message.sequence) || !isCounter(message.matchIndex)) return false
      if (!isCounter(message.conflictTerm) || !isCounter(message.conflictIndex)) return false
      return message.accepted || message.conflictIndex > 0
    case 'heartbeat':
      return isCounter(message.commitIndex) && isCounter(message.round)
    case 'heartbeat-reply':
      return isCounter(message.round)
    case 'snapshot-offer':
      if (!isPosition(message.snapshotIndex, message.snapshotTerm, message.term) || message.snapshotIndex === 0)
        return false
      return isCounter(message.session) && isCounter(message.sequence)
    case 'timeout-now':
      return true
    default:
      message satisfies never
      return false
  }
}
