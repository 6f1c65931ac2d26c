/**
 * The command `backup`, and the output that it shares with `export`.
 *
 * Invariants:
 * 1. An existing backup is only ever replaced by a complete one, and a store's own file is never replaced.
 * 2. A command that fails or is interrupted removes its partial backup.
 */

import { randomInt } from 'node:crypto'
import { createWriteStream, fstatSync, open, openSync, rmSync, type Stats } from 'node:fs'
import { lstat, rename, stat } from 'node:fs/promises'
import { Socket } from 'node:net'
import { dirname } from 'node:path'
import type { Writable } from 'node:stream'
import { isatty, WriteStream } from 'node:tty'
import { promisify } from 'node:util'
import type { BackupOptions, BackupProgress } from '../backup/backup.js'
import { InvalidArgumentError } from '../base/errors.js'
import { syncPath } from '../base/files.js'
import { realPathOf, refuseReservedPath } from '../base/owned-paths.js'
import { unlessAborted } from '../base/signals.js'
import { isUrl } from '../base/urls.js'
import { encryptionIn } from '../node/environment/archive-key.js'
import { checkStoreOptions, openClient, openExistingLocal, storeOptions } from './client.js'
import type { Command } from './command.js'
import { interruptible, OutputClosed } from './interruption.js'
import { type CliOptions, timeoutOf } from './options.js'

export const describeBackup = ({ entries, bytes }: BackupProgress) => `${entries} entries, ${bytes} bytes`
export const describeKey = ({ keyId }: BackupProgress) => (keyId ? `, encrypted with the key ${keyId}` : '')

export const backup: Command = {
  usage: '<file or -> --seeds <address>,…',
  options: {
    ...storeOptions,
    unencrypted: 'do not encrypt, even if QUORATE_ARCHIVE_KEY is set or the archive has a key',
  },
  flags: ['unencrypted'],
  arguments: 1,
  examples: [
    'quorate backup ./monday --seeds 127.0.0.1:7001,127.0.0.1:7002',
    'quorate backup - --local ./data | gzip >monday.gz',
  ],
  run: async ([file], cliOptions) => {
    checkStoreOptions(cliOptions)
    const encryption = cliOptions['unencrypted'] ? { encryptionKey: false as const } : encryptionIn(process.env)
    const options = { ...timeoutOf(cliOptions), ...encryption }
    const { result, isStandard } = await writeOutput(file!, 'backup', (writable, signal) =>
      backUp(cliOptions, writable, { ...options, signal }),
    ).catch((error) => {
      throw error instanceof OutputClosed
        ? new Error('The reader closed the pipe before the backup was complete')
        : error
    })
    return isStandard ? 0 : `${file}: ${describeBackup(result)}${describeKey(result)}`
  },
}

/** Runs an interruptible `write` to a file, S3, a pipe, a device or, for `-`, standard output. */
export async function writeOutput<Result>(
  file: string,
  content: 'backup' | 'export',
  write: (writable: Writable, signal: AbortSignal) => Promise<Result>,
): Promise<{ readonly result: Result; readonly isStandard: boolean }> {
  if (isUrl(file)) return { result: await upload(file, write), isStandard: false }
  const found = file === '-' ? undefined : await stat(file).catch(() => undefined)
  if (file === '-' || file === '/dev/stdout' || isStandardOutput(found)) {
    if (content === 'backup') refuseTerminal(1)
    return { result: await interruptible('signal', (signal) => write(process.stdout, signal)), isStandard: true }
  }
  if (found?.isDirectory()) throw new InvalidArgumentError(`${file} is a directory: name a file for the ${content}`)
  // A pipe or a device is written directly, and never replaced.
  const direct = found?.isFile() === false ? await openDirect(file, found, content === 'backup') : undefined
  const result = await interruptible('signal', (signal) =>
    direct ? write(direct, signal) : replaceFile(file, found, (writable) => write(writable, signal)),
  ).finally(() => direct?.destroy())
  return { result, isStandard: false }
}

/** The stream finishes only when S3 has the object, so a cluster records no backup whose upload fails. */
async function upload<Result>(url: string, write: (writable: Writable, signal: AbortSignal) => Promise<Result>) {
  const { S3File } = await import('../objects/s3.js')
  const file = new S3File(url)
  return interruptible('signal', async (signal) => {
    const writable = file.createWriteStream()
    const closed = new Promise((resolve) => writable.on('error', () => {}).on('close', resolve))
    return write(writable, signal).finally(() => writable.destroy() && closed)
  })
}

export async function backUp(
  { local, ...cluster }: CliOptions,
  writable: Writable,
  options: BackupOptions & { readonly signal: AbortSignal },
  method: 'backup' | 'backupUnrecorded' = 'backup',
): Promise<BackupProgress> {
  if (local !== undefined) {
    const store = await openExistingLocal(local)
    return store.backup(writable, options).finally(() => store.close())
  }
  const node = await unlessAborted(openClient(cluster, options), options.signal)
  return node.cluster[method](writable, options).finally(() => node.close())
}

/** Recognizes other names of standard output, such as `/dev/fd/1`, where the summary would corrupt the backup. */
export function isStandardOutput(found: Stats | undefined): boolean {
  const { dev, ino } = fstatSync(1)
  return ino !== 0 && found?.dev === dev && found.ino === ino
}

export function refuseTerminal(descriptor: number): void {
  if (isatty(descriptor))
    throw new InvalidArgumentError('A backup is binary data, and this is a terminal: name a file, or use a pipe')
}

async function openDirect(path: string, found: Stats, isBinary: boolean): Promise<Writable> {
  const fd = await promisify(open)(path, 'w')
  if (isBinary) refuseTerminal(fd)
  if (isatty(fd)) return new WriteStream(fd)
  // A file stream cannot be destroyed while its write waits for a stalled reader.
  return found.isFIFO() ? new Socket({ fd, readable: false }) : createWriteStream(path, { fd })
}

/** Writes to a temporary file, and renames it when it is complete. */
export async function replaceFile<Result>(
  file: string,
  found: Stats | undefined,
  write: (writable: Writable) => Promise<Result>,
): Promise<Result> {
  if (isUrl(file)) throw new InvalidArgumentError('This command cannot write to a URL: name a file')
  refuseReservedPath(file)
  // A symbolic link is preserved, even if its target does not exist yet.
  const path = (await lstat(file).catch(() => undefined)) ? realPathOf(file) : file
  // A process id would not be unique among containers.
  const partial = `${path}.${randomInt(2 ** 32)}.partial`
  const writable = createWriteStream(partial, { fd: openSync(partial, 'wx', found?.mode ?? 0o600), flush: true })
  const remove = () => rmSync(partial, { force: true })
  process.on('exit', remove)
  try {
    const result = await write(writable)
    await rename(partial, path)
    await syncPath(dirname(path))
    return result
  } finally {
    writable.destroy()
    process.off('exit', remove)
    remove()
  }
}
