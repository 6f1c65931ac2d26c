/**
 * How a write is refused for lack of space. A leader cannot simply reply so: another copy of the write may have been
 * applied, or may be on its way to a leader that has space. It therefore proposes an empty transaction with the write's
 * request id, and the session's deduplication decides between the two (machine/sessions.ts).
 *
 * Invariants:
 * 1. A write is reported as refused only after the log has recorded that its request id has no effect.
 * 2. The entries and replies are valid in every protocol version.
 */
import { Writer } from '../../base/codec.js'
import {
  type Command,
  type CommandInBatch,
  type CommandResult,
  CommandStatus,
  CommandType,
  noSpaceVersion,
  readBatch,
  writeBatchHeader,
  writeCommand,
} from '../../protocol/entries/command.js'
import { encodeTransaction } from '../../protocol/entries/transaction.js'

/** It has a result body and no effect, so a session stores `again` for it. */
const placeholder: Omit<Command, 'sequence' | 'shard'> = {
  type: CommandType.transaction,
  key: new Uint8Array(0),
  value: encodeTransaction({ wantsResults: true, compares: [], branches: [[], []] }),
  ifVersion: undefined,
  ifRevision: undefined,
  fence: undefined,
  lifetime: undefined,
}

/** Returns a copy of a batch with placeholders for the refused commands. */
export function withPlaceholders(
  payload: Uint8Array,
  commands: readonly CommandInBatch[],
  refused: ReadonlySet<CommandInBatch>,
): Uint8Array {
  const head = readBatch(payload)
  const writer = new Writer(256)
  writeBatchHeader(writer, head, commands.length)
  for (const command of commands) {
    const { sequence, shard } = command
    writeCommand(writer, refused.has(command) ? { ...placeholder, sequence, shard } : command, head.lowWater)
  }
  return writer.finish()
}

/** Turns the result of a placeholder into the refusal, unless it is the result of an earlier copy of the write. */
export function toRefusal(result: CommandResult, message: Uint8Array): CommandResult {
  const { status, version, body } = result
  // The body of a real transaction or commit is longer, and an increment has a version.
  const isPlaceholder = status === CommandStatus.ok && version === 0 && body?.length === 1
  if (!isPlaceholder && status !== CommandStatus.again) return result
  return { status: CommandStatus.again, version: noSpaceVersion, revision: 0, body: message }
}
