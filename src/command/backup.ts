/**
 * The commands `backup`, `restore` and `verify`.
 *
 * Invariants:
 * 1. An existing backup file is only ever replaced by a complete one, and a store's own file is never replaced.
 * 2. A command that fails or is interrupted removes what it has created: a partial backup, or a new local store.
 */
import { randomInt } from 'node:crypto'
import { createWriteStream, fstatSync, open, openSync, rmSync, type Stats } from 'node:fs'
import { lstat, readdir, rename, rm, rmdir, stat } from 'node:fs/promises'
import { Socket } from 'node:net'
import { dirname, join, resolve } from 'node:path'
import type { Writable } from 'node:stream'
import { isatty, WriteStream } from 'node:tty'
import { promisify } from 'node:util'
import type { BackupOptions, BackupProgress } from '../backup/backup.js'
import type { BackupSummary, RestoreInput } from '../backup/restore.js'
import { InvalidArgumentError, RefusedError } from '../base/errors.js'
import { syncPath } from '../base/files.js'
import { realPathOf, refuseReservedPath } from '../base/owned-paths.js'
import { unlessAborted } from '../base/signals.js'
import { checkStoreOptions, openClient, openExistingLocal, storeOptions } from './client.js'
import type { Command } from './command.js'
import { interruptible, OutputClosed } from './interruption.js'
import { type CliOptions, timeoutOf } from './options.js'

export const describeBackup = ({ entries, bytes }: BackupProgress) => `${entries} entries, ${bytes} bytes`

export const backup: Command = {
  usage: '<file or -> --seeds <address>,…',
  summary: 'Writes a point-in-time backup of all keys of a running cluster to a file.',
  options: storeOptions,
  arguments: 1,
  examples: [
    'quorate backup ./monday --seeds 127.0.0.1:7001,127.0.0.1:7002',
    'quorate backup - --local ./data | gzip >monday.gz',
  ],
  run: async ([file], cliOptions) => {
    checkStoreOptions(cliOptions)
    const timeout = timeoutOf(cliOptions)
    const { result, isStandard } = await writeOutput(file!, 'backup', (writable, signal) =>
      backUp(cliOptions, writable, { ...timeout, signal }),
    ).catch((error) => {
      throw error instanceof OutputClosed
        ? new Error('The reader closed the pipe before the backup was complete')
        : error
    })
    return isStandard ? 0 : `${file}: ${describeBackup(result)}`
  },
}

/** Runs an interruptible `write` to a file, a pipe, a device or, for `-`, standard output. */
export async function writeOutput<Result>(
  file: string,
  content: 'backup' | 'export',
  write: (writable: Writable, signal: AbortSignal) => Promise<Result>,
): Promise<{ readonly result: Result; readonly isStandard: boolean }> {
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

export async function backUp(
  { seeds, local }: CliOptions,
  writable: Writable,
  options: BackupOptions & { readonly signal: AbortSignal },
  method: 'backup' | 'backupUnrecorded' = 'backup',
): Promise<BackupProgress> {
  if (local !== undefined) {
    const store = await openExistingLocal(local)
    return store.backup(writable, options).finally(() => store.close())
  }
  const node = await unlessAborted(openClient(seeds, options), options.signal)
  return node.cluster[method](writable, options).finally(() => node.close())
}

/** Recognizes other names of standard output, such as `/dev/fd/1`, where the summary would corrupt the backup. */
export function isStandardOutput(found: Stats | undefined): boolean {
  const { dev, ino } = fstatSync(1)
  return ino !== 0 && found?.dev === dev && found.ino === ino
}

function refuseTerminal(descriptor: number): void {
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

export const restore: Command = {
  usage: '<file or -> --seeds <address>,…',
  summary: 'Restores a backup into a new cluster of any size. The cluster serves once the restore is complete.',
  options: storeOptions,
  arguments: 1,
  examples: ['quorate restore ./monday --seeds 127.0.0.1:8001', 'cat monday.gz | quorate restore - --local ./new-data'],
  run: async ([file], cliOptions) => {
    checkStoreOptions(cliOptions)
    const { seeds, local } = cliOptions
    const timeout = timeoutOf(cliOptions)
    const { name, input } = inputOf(file!)
    const done = await interruptible('signal', async (signal) => {
      const options = { ...timeout, signal }
      if (local !== undefined) return restoreLocal(resolve(local), input, options)
      const node = await unlessAborted(openClient(seeds, timeout), signal)
      return node.cluster.restore(input, options).finally(() => node.close())
    })
    return `${name}: ${describeBackup(done)} restored`
  },
}

function inputOf(file: string): { readonly name: string; readonly input: RestoreInput } {
  if (file !== '-') return { name: file, input: file }
  refuseTerminal(0)
  return { name: 'standard input', input: process.stdin }
}

async function restoreLocal(location: string, input: RestoreInput, options: BackupOptions): Promise<BackupSummary> {
  const { openLocal } = await import('../node/local.js')
  const { localDatabaseName } = await import('../engine/storage/directory/data-directory.js')
  // `openLocal` reports a directory that cannot be used.
  const firstCreated = await import('../engine/storage/leveldb/directories.js')
    .then(({ createPrivateDirectory }) => createPrivateDirectory(location))
    .catch(() => undefined)
  const before = await readdir(location).catch(() => undefined)
  const store = await openLocal({ location })
  try {
    return await store.restore(input, options).finally(() => store.close())
  } catch (error) {
    // A store that turns out to have keys is never deleted: another process has just written them.
    if (
      before === undefined ||
      before.includes(localDatabaseName) ||
      (error instanceof RefusedError && error.code === 'NOT_EMPTY')
    )
      throw error
    for (const name of [localDatabaseName, 'owner'])
      if (!before.includes(name)) await rm(join(location, name), { recursive: true, force: true })
    for (let path = location; firstCreated !== undefined && path.length >= firstCreated.length; path = dirname(path))
      await rmdir(path).catch(() => {})
    throw error
  }
}

export const verify: Command = {
  usage: '<file or ->',
  summary: 'Checks that a backup is complete and not corrupt.',
  options: {},
  arguments: 1,
  examples: ['quorate verify ./monday', 'quorate verify - <monday.gz'],
  run: async ([file]) => {
    const { name, input } = inputOf(file!)
    const { verifyBackup } = await import('../backup/restore.js')
    const { clusterId, ...done } = await verifyBackup(input)
    return `${name} is intact: ${describeBackup(done)}, from cluster ${clusterId}`
  },
}
