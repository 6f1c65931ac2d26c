/**
 * `recover --to`. Its report is its result, so that goes to standard output, and the backup only to a file.
 *
 * Invariant: the file is complete or absent (backup.ts), and is never inside one of the directories. An existing file is
 * refused, because it may be the last good backup.
 */
import { dirname } from 'node:path'
import type { BackupProgress } from '../backup/backup.js'
import { InvalidArgumentError } from '../base/errors.js'
import { printable } from '../base/printable.js'
import type { RecoverySummary } from '../cluster/survivors/summary.js'
import { encryptionIn } from '../node/environment/archive-key.js'
import { recoverToBackup } from '../node/offline.js'
import { describeBackup, describeKey, replaceFile } from './backup.js'
import type { Command } from './command.js'
import { toJson } from './data.js'
import { interruptible } from './interruption.js'
import { timeoutOf } from './options.js'
import { checkTarget, describeAtomicity, exitCodeWithLosses } from './salvage.js'
import { showProgress } from './terminal.js'

export const recoverToFile: Command['run'] = async (directories, cliOptions, print) => {
  const file = cliOptions['to']!
  if (file === '') throw new InvalidArgumentError('Expected --to to name a file')
  for (const directory of directories)
    if (await checkTarget(directory, file)) throw new InvalidArgumentError(`${file} exists already: name a new file`)
  const options = {
    ...timeoutOf(cliOptions),
    ...encryptionIn(process.env),
    acceptLostGroups: cliOptions['accept-lost-groups'] !== undefined,
    // The system's temporary directory is often small, or in memory.
    temporaryFolder: cliOptions['temporary'] ?? dirname(file),
    onProgress: (progress: BackupProgress) => showProgress(describeBackup(progress)),
  }
  const summary = await interruptible('signal', (signal) =>
    replaceFile(file, undefined, (writable) => recoverToBackup(directories, writable, { ...options, signal })),
  ).finally(() => showProgress(''))
  const inDoubt = summary.inDoubt.map((each) => ({ ...each, keys: each.keys.map(toJson) }))
  const findings = summary.lostShards.length + summary.outdatedShards.length + inDoubt.length
  const exitCode = findings === 0 && !summary.mayHavePartialTransactions ? 0 : exitCodeWithLosses
  // The exit code must hold even if the reader closes the pipe now.
  process.exitCode = exitCode
  if (cliOptions['json']) await print(JSON.stringify({ ...summary, inDoubt }))
  else for (const line of report(file, summary)) await print(printable(line))
  return exitCode
}

function* report(file: string, summary: RecoverySummary): Generator<string> {
  const { groups, skipped, lostShards, outdatedShards, inDoubt } = summary
  for (const { location, group, reason } of skipped)
    yield `skipped ${group === null ? '' : `group ${group} in `}${location}: ${reason}`
  for (const { group, nodeId, lastTerm, lastIndex, hasMajority } of groups) {
    const verdict = hasMajority ? 'a majority survived' : 'its latest writes may be missing'
    yield `group ${group}: from node ${nodeId}, last term ${lastTerm}, last index ${lastIndex}; ${verdict}`
  }
  if (lostShards.length > 0) yield `lost shards: ${lostShards.join(', ')}`
  if (outdatedShards.length > 0) yield `outdated shards: ${outdatedShards.join(', ')}`
  for (const { id, outcome, keys } of inDoubt)
    yield `in doubt: ${outcome} transaction ${id}, keys ${JSON.stringify(keys.map(toJson))}`
  yield* describeAtomicity(summary)
  yield `${file}: ${describeBackup(summary)}${describeKey(summary)}`
}
