/** The commands `backup`, `restore` and `verify`. */
import { createWriteStream } from 'node:fs'
import { realpath, rename, rm, stat } from 'node:fs/promises'
import { dirname } from 'node:path'
import type { Writable } from 'node:stream'
import type { BackupOptions, BackupProgress } from '../backup/backup.js'
import type { BackupInput, BackupSummary } from '../backup/restore.js'
import { InvalidArgumentError } from '../base/errors.js'
import { syncPath } from '../base/files.js'
import type { LocalStore } from '../node/local.js'
import { checkStoreOptions, openExistingLocal, storeOptions, withClient } from './client.js'
import type { Command } from './command.js'
import { type CliOptions, timeoutOf } from './options.js'

/** The backup methods that a cluster and a local store have in common. */
interface Store {
  backup(writable: Writable, options: BackupOptions): Promise<BackupProgress>
  restore(input: BackupInput, options: BackupOptions): Promise<BackupSummary>
}

async function withStore<T>(
  cliOptions: CliOptions,
  openDirectory: (location: string) => Promise<LocalStore>,
  run: (store: Store) => Promise<T>,
): Promise<T> {
  const { local } = cliOptions
  checkStoreOptions(cliOptions)
  if (local === undefined) return withClient(cliOptions, ({ cluster }) => run(cluster))
  const store = await openDirectory(local)
  return run(store).finally(() => store.close())
}

const describe = ({ entries, bytes }: BackupProgress) => `${entries} entries, ${bytes} bytes`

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
    const timeout = timeoutOf(cliOptions)
    const backupTo = (open: () => Writable) =>
      withStore(cliOptions, openExistingLocal, (store) => store.backup(open(), timeout))
    if (file === '-' || file === '/dev/stdout') {
      // If the reader closes the pipe early, the process exits at once, and must report the incomplete backup as a
      // failure.
      process.exitCode = 1
      await backupTo(() => process.stdout)
      return 0
    }
    const found = await stat(file!).catch(() => undefined)
    if (found?.isDirectory()) throw new InvalidArgumentError(`${file} is a directory: name a file for the backup`)
    // A pipe or a device is written directly, and never replaced.
    if (found?.isFile() === false) return `${file}: ${describe(await backupTo(() => createWriteStream(file!)))}`
    // Write to a temporary file and rename it, so that an existing backup is only ever replaced by a complete one.
    const path = found ? await realpath(file!) : file!
    const partial = `${path}.${process.pid}.partial`
    try {
      const done = await backupTo(() => createWriteStream(partial, { flush: true, mode: found?.mode ?? 0o600 }))
      await rename(partial, path)
      await syncPath(dirname(path))
      return `${file}: ${describe(done)}`
    } catch (error) {
      await rm(partial, { force: true })
      throw error
    }
  },
}

export const restore: Command = {
  usage: '<file> --seeds <address>,…',
  summary: 'Restores a backup into a new cluster of any size. The cluster serves once the restore is complete.',
  options: storeOptions,
  arguments: 1,
  examples: ['quorate restore ./monday --seeds 127.0.0.1:8001'],
  run: async ([file], cliOptions) => {
    const timeout = timeoutOf(cliOptions)
    const done = await withStore(
      cliOptions,
      async (location) => (await import('../node/local.js')).openLocal({ location }),
      (store) => store.restore(file!, timeout),
    )
    return `${file}: ${describe(done)} restored`
  },
}

export const verify: Command = {
  usage: '<file>',
  summary: 'Checks that a backup is complete and not corrupt.',
  options: {},
  arguments: 1,
  examples: ['quorate verify ./monday'],
  run: async ([file]) => {
    const { verifyBackup } = await import('../backup/restore.js')
    const { clusterId, ...done } = await verifyBackup(file!)
    return `${file} is intact: ${describe(done)}, from cluster ${clusterId}`
  },
}
