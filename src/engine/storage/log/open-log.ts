/**
 * Opens a group's log and reconciles it with the group's state. It creates the log of a new group, resets a log that a
 * crash left behind an installed Raft snapshot, and reports any other mismatch as corruption.
 *
 * Invariants:
 * 1. There is no gap between log and state: the log starts at or before the state's applied index, and reaches it.
 * 2. A replica's votes and acknowledgements are never reconstructed. A log that ends too early or starts too late means
 *    that data was lost.
 */

import { Reader, Writer } from '../../../base/codec.js'
import { CorruptionError } from '../../../base/errors.js'
import type { MemberId } from '../../../base/node-id.js'
import { decodeConfiguration, encodeConfiguration } from '../../../raft/message-codec.js'
import type { StateStore } from '../state/state-store.js'
import type { LoadedLog, LogBase, LogStore } from './log-store.js'

const originVersion = 1

/**
 * Encodes the index, term and configuration that a state stores about the Raft snapshot from which it was installed.
 */
export function encodeOrigin({ index, term, configuration }: LogBase): Uint8Array {
  return new Writer().u8(originVersion).varint(index).varint(term).raw(encodeConfiguration(configuration)).finish()
}

function decodeOrigin(bytes: Uint8Array): LogBase {
  const reader = new Reader(bytes)
  const version = reader.u8()
  if (version !== originVersion)
    throw new CorruptionError(
      `The state was installed from a Raft snapshot by another version of quorate (origin version ${version})`,
    )
  const index = reader.varint()
  const term = reader.varint()
  const configuration = decodeConfiguration(reader.raw(reader.remaining))
  return { index, term, configuration }
}

/**
 * Loads the log of a group whose state store is open. `initialVoters` applies if the group is new. Throws
 * CorruptionError if the log or the state has lost data.
 */
export async function openLog(
  log: LogStore,
  store: StateStore,
  group: number,
  initialVoters: readonly MemberId[],
): Promise<LoadedLog> {
  const configuration = { voters: initialVoters, learners: [], votersOutgoing: [] }
  let loaded = (await log.load(group)) ?? (await log.create(group, { index: 0, term: 0, configuration }))
  const originBytes = store.origin()
  const origin = originBytes === undefined ? null : decodeOrigin(originBytes)
  // An install replaces the state first and resets the log second, and nothing is applied in between.
  if (origin !== null && origin.index === store.appliedIndex && !containsEntry(loaded, origin))
    loaded = await resetLog(log, group, origin)
  if (store.appliedIndex > loaded.lastIndex)
    throw new CorruptionError(
      `The state of group ${group} reaches index ${store.appliedIndex}, but its log ends at ${loaded.lastIndex}: part of the log is lost`,
    )
  if (store.appliedIndex < loaded.base.index)
    throw new CorruptionError(
      `The state of group ${group} reaches index ${store.appliedIndex}, but its log starts after ${loaded.base.index}: part of the state is lost`,
    )
  return loaded
}

/** Whether the log has an entry with this index and term, or starts beyond the index. */
function containsEntry({ base, terms, lastIndex }: LoadedLog, { index, term }: LogBase): boolean {
  if (index < base.index) return true
  if (index > lastIndex) return false
  if (index === base.index) return base.term === term
  let found = 0
  for (const run of terms) if (run.firstIndex <= index) found = run.term
  return found === term
}

/**
 * Resets the log to a Raft snapshot. The hard state is unchanged, because the Raft core adopts the Raft snapshot's term
 * itself.
 */
async function resetLog(log: LogStore, group: number, origin: LogBase): Promise<LoadedLog> {
  await log.write([
    {
      group,
      work: { sequence: 0, hardState: null, reset: { ...origin, keepsLater: false }, truncateFrom: null, entries: [] },
    },
  ])
  return (await log.load(group))!
}
