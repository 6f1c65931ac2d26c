/**
 * The command `salvage`. Its findings are its result, so they go to standard output, and the backup only to a file.
 *
 * Invariant: the file is complete or absent (backup.ts), and is never inside the directory that is being salvaged.
 */
import { realpath, stat } from 'node:fs/promises'
import { dirname, sep } from 'node:path'
import type { BackupProgress } from '../backup/backup.js'
import type { SalvageFinding, SalvageSummary } from '../backup/salvage/salvage.js'
import { InvalidArgumentError } from '../base/errors.js'
import { encryptionIn } from '../node/environment/archive-key.js'
import { describeBackup, describeKey, isStandardOutput, replaceFile } from './backup.js'
import type { Command } from './command.js'
import { toJson } from './data.js'
import { interruptible, OutputClosed } from './interruption.js'
import { timeoutOf } from './options.js'
import { showProgress } from './terminal.js'

export const exitCodeWithLosses = 3

/** The line that both forms of `recover` add to their reports. */
export const describeAtomicity = ({ mayHavePartialTransactions }: { readonly mayHavePartialTransactions: boolean }) =>
  mayHavePartialTransactions
    ? ['in doubt: any transaction over several groups may be half applied; check the keys that are written together']
    : []

export const salvage: Command = {
  usage: '<directory> <file>',
  options: {
    json: 'print one line of JSON for each finding, and one for the summary',
    'timeout-ms': 'give up after this many milliseconds',
  },
  flags: ['json'],
  arguments: 2,
  examples: ['quorate salvage ./data ./salvaged', 'quorate salvage ./data ./salvaged --json >findings.jsonl'],
  run: async ([directory, file], cliOptions, print) => {
    const options = { ...timeoutOf(cliOptions), ...encryptionIn(process.env) }
    const found = await checkTarget(directory!, file!)
    const { salvageLocal } = await import('../backup/salvage/salvage.js')
    const onProgress = (progress: BackupProgress) => showProgress(describeBackup(progress))
    const onFinding = (finding: SalvageFinding) => {
      showProgress('')
      return print(cliOptions['json'] ? findingAsJson(finding) : `${finding.kind}: ${finding.message}`)
    }
    const summary = await interruptible('signal', (signal) =>
      replaceFile(file!, found, (writable) =>
        salvageLocal(directory!, writable, { ...options, signal, onProgress, onFinding }),
      ),
    )
      .catch((error: unknown) => {
        throw error instanceof OutputClosed ? new Error('The reader closed the pipe, so no backup was written') : error
      })
      .finally(() => showProgress(''))
    const exitCode = summary.isComplete ? 0 : exitCodeWithLosses
    // The exit code must hold even if the reader closes the pipe now.
    process.exitCode = exitCode
    await print(cliOptions['json'] ? JSON.stringify({ kind: 'summary', ...summary }) : `${file}: ${describe(summary)}`)
    return exitCode
  },
}

/** Returns the existing file, if there is one. */
export async function checkTarget(directory: string, file: string) {
  const found = await stat(file).catch(() => undefined)
  if (file === '-' || found?.isFile() === false || isStandardOutput(found))
    throw new InvalidArgumentError(`Expected a regular file for the backup, got "${file}"`)
  const [source, target] = await Promise.all(
    [directory, found ? file : dirname(file)].map((path) => realpath(path).catch(() => undefined)),
  )
  if (target === undefined) throw new InvalidArgumentError(`The directory of ${file} does not exist`)
  if (source !== undefined && `${target}${sep}`.startsWith(`${source}${sep}`))
    throw new InvalidArgumentError(`${file} is inside ${directory}, which must not be changed: name a file elsewhere`)
  return found
}

export function findingAsJson(finding: SalvageFinding): string {
  const fields = Object.entries(finding).map(([name, value]) => [
    name,
    value instanceof Uint8Array ? toJson(value) : value,
  ])
  return JSON.stringify(Object.fromEntries(fields))
}

function describe({ isComplete, findings: { lost, doubtful, range }, ...progress }: SalvageSummary): string {
  const losses = `${lost} lost and ${doubtful} doubtful keys, and ${range} ranges of unknown keys`
  return `${describeBackup(progress)}${describeKey(progress)}; ${isComplete ? 'no key is lost' : losses}`
}
