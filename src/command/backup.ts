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
import { checkPlace, openStored, storeOptions, withClient } from './client.js'
import type { Command } from './command.js'
import { type Given, timeoutOf } from './options.js'

/** What a cluster and a local store have in common here. */
interface Store {
  backup(writable: Writable, options: BackupOptions): Promise<BackupProgress>
  restore(input: BackupInput, options: BackupOptions): Promise<BackupSummary>
}

async function withStore<T>(
  given: Given,
  openFolder: (location: string) => Promise<LocalStore>,
  run: (store: Store) => Promise<T>,
): Promise<T> {
  const { local } = given
  checkPlace(given)
  if (local === undefined) return withClient(given, ({ cluster }) => run(cluster))
  const store = await openFolder(local)
  return run(store).finally(() => store.close())
}

const describe = ({ entries, bytes }: BackupProgress) => `${entries} entries, ${bytes} bytes`

export const backup: Command = {
  usage: '<file or -> --seeds <address>,…',
  summary: 'Writes all keys of a running cluster, as they are at one moment, into a file.',
  options: storeOptions,
  arguments: 1,
  examples: [
    'quorate backup ./monday --seeds 127.0.0.1:7001,127.0.0.1:7002',
    'quorate backup - --local ./data | gzip >monday.gz',
  ],
  run: async ([file], given) => {
    const limit = timeoutOf(given)
    const into = (open: () => Writable) => withStore(given, openStored, (store) => store.backup(open(), limit))
    if (file === '-' || file === '/dev/stdout') {
      // Whoever stops reading half way has no backup.
      process.exitCode = 1
      await into(() => process.stdout)
      return 0
    }
    const found = await stat(file!).catch(() => undefined)
    if (found?.isDirectory()) throw new InvalidArgumentError(`${file} is a folder: a backup is one file`)
    // A pipe or a device is written to, never replaced.
    if (found?.isFile() === false) return `${file}: ${describe(await into(() => createWriteStream(file!)))}`
    // An older backup of that name is replaced by a whole one, or not at all.
    const path = found ? await realpath(file!) : file!
    const partial = `${path}.${process.pid}.partial`
    try {
      const done = await into(() => createWriteStream(partial, { flush: true, mode: found?.mode ?? 0o600 }))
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
  summary: 'Fills a new cluster, of any size, from a backup. It serves when it has everything.',
  options: storeOptions,
  arguments: 1,
  examples: ['quorate restore ./monday --seeds 127.0.0.1:8001'],
  run: async ([file], given) => {
    const limit = timeoutOf(given)
    const done = await withStore(
      given,
      async (location) => (await import('../node/local.js')).openLocal({ location }),
      (store) => store.restore(file!, limit),
    )
    return `${file}: ${describe(done)} restored`
  },
}

export const verify: Command = {
  usage: '<file>',
  summary: 'Says whether a backup is whole.',
  options: {},
  arguments: 1,
  examples: ['quorate verify ./monday'],
  run: async ([file]) => {
    const { verifyBackup } = await import('../backup/restore.js')
    const { clusterId, ...done } = await verifyBackup(file!)
    return `${file} is whole: ${describe(done)}, of ${clusterId}`
  },
}
