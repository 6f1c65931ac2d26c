/**
 * The commands `restore`, `verify` and `key-id`, for backups and archives.
 *
 * Invariant: a restore that fails or is interrupted removes a local store that it has created. One that is killed leaves
 * a directory that opens only for another restore.
 */
import { readdir, rm, rmdir, stat } from 'node:fs/promises'
import { dirname, join, resolve } from 'node:path'
import { keysOf } from '../backup/archive/settings.js'
import type { BackupSummary, RestoreInput, RestoreOptions, RestoreSummary } from '../backup/restore.js'
import { describePoint } from '../backup/restore-from.js'
import type { RestoreSource } from '../base/archive-types.js'
import { CorruptionError, InvalidArgumentError, RefusedError } from '../base/errors.js'
import { withoutUndefined } from '../base/options/options.js'
import { printable } from '../base/printable.js'
import { formatDateMs } from '../base/runtime.js'
import { unlessAborted } from '../base/signals.js'
import { isUrl } from '../base/urls.js'
import { encryptionIn } from '../node/environment/archive-key.js'
import { describeBackup, describeKey, refuseTerminal } from './backup.js'
import { checkStoreOptions, openClient, openLocalDirectory, storeOptions } from './client.js'
import type { Command, Output } from './command.js'
import { withFlagHint } from './flag-hints.js'
import { interruptible } from './interruption.js'
import { type CliOptions, timeoutOf } from './options.js'
import { countOf, warn } from './terminal.js'
import { describeChanges, keyFlags, keyOptions, restoreRange, selectsKeys } from './transfer/restore-keys.js'

const archiveOptions = {
  at: 'of an archive, use the last restore point up to this time, such as 2026-12-31T09:41:00Z',
  cluster: 'the id of the cluster, or the name of its timeline, if the archive has several histories',
}

const describeOrigin = (summary: BackupSummary) => `from cluster ${summary.clusterId}${describePoint(summary)}`

const describeExpired = ({ expired, takenAtMs }: RestoreSummary) =>
  expired === 0
    ? ''
    : `; omitted ${countOf(expired, 'key')} that expired after ${formatDateMs(takenAtMs!)}, which --keep-expired would restore`

export const restore: Command = {
  usage: '<file or -> --seeds <address>,…',
  options: {
    ...storeOptions,
    ...archiveOptions,
    'keep-expired': 'also restore the keys that have expired since the backup, with the TTLs that they had then',
    ...keyOptions,
  },
  flags: ['keep-expired', ...keyFlags],
  arguments: 1,
  examples: [
    'quorate restore ./monday --seeds 127.0.0.1:8001',
    'cat monday.gz | quorate restore - --local ./new-data',
    'quorate restore s3://backups/shop --at 2026-12-31T09:41:00Z --local ./before',
    "quorate restore ./monday --prefix '{acme}/' --dry-run --seeds 127.0.0.1:7001",
  ],
  run: async ([file], cliOptions) => {
    checkStoreOptions(cliOptions)
    const { local } = cliOptions
    const timeout = timeoutOf(cliOptions)
    const { name, input, encryption } = await inputOf(file!, cliOptions)
    if (selectsKeys(cliOptions)) {
      const done = await restoreRange(input, cliOptions, encryption)
      return `${name}: ${describeChanges(done, cliOptions)}, ${describeOrigin(done)}${describeExpired(done)}`
    }
    const done = await interruptible('signal', async (signal) => {
      const options = { ...timeout, ...encryption, signal, keepExpired: cliOptions['keep-expired'] !== undefined }
      if (local !== undefined) return restoreLocal(resolve(local), input, options)
      const node = await unlessAborted(openClient(cliOptions, timeout), signal)
      return node.cluster.restore(input, options).finally(() => node.close())
    })
    const origin = done.pointAtMs === undefined ? '' : `, ${describeOrigin(done)}`
    const restored = describeBackup({ ...done, entries: done.entries - done.expired })
    return `${name}: ${restored} restored${origin}${describeExpired(done)}`
  },
}

async function inputOf(file: string, { at, cluster }: CliOptions) {
  const encryption = encryptionIn(process.env)
  if (file !== '-') {
    const { checkRestoreSource } = await import('../backup/archive/settings.js')
    const source = { from: file, ...withoutUndefined({ at, cluster }), ...encryption }
    checkRestoreSource(source)
    return { name: file, input: source, source, encryption }
  }
  if ((at ?? cluster) !== undefined)
    throw new InvalidArgumentError('--at and --cluster apply only to an archive, but standard input is a single backup')
  refuseTerminal(0)
  return { name: 'standard input', input: process.stdin, source: undefined, encryption }
}

async function restoreLocal(location: string, input: RestoreInput, options: RestoreOptions): Promise<RestoreSummary> {
  const { localDatabaseName } = await import('../engine/directory/data-directory.js')
  // `openLocal` reports a directory that cannot be used.
  const firstCreated = await import('../engine/storage/leveldb/directories.js')
    .then(({ createPrivateDirectory }) => createPrivateDirectory(location))
    .catch(() => undefined)
  const before = await readdir(location).catch(() => undefined)
  const store = await openLocalDirectory({ location }, true)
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
  options: archiveOptions,
  arguments: 1,
  examples: ['quorate verify ./monday', 'quorate verify - <monday.gz', 'quorate verify s3://backups/shop'],
  run: async ([file], cliOptions, print) => {
    const { name, input, source, encryption } = await inputOf(file!, cliOptions)
    if (source !== undefined && source.at === undefined && (await mayBeArchive(source))) return verifyAll(source, print)
    const { verifyBackup } = await import('../backup/restore.js')
    const done = await verifyBackup(input, encryption)
    return `${name} is intact: ${describeBackup(done)}, ${describeOrigin(done)}${describeKey(done)}`
  },
}

async function mayBeArchive(source: RestoreSource): Promise<boolean> {
  if (!isUrl(source.from)) return (await stat(source.from)).isDirectory()
  const { downloadBackup } = await import('../backup/archive/restore-point.js')
  return (await downloadBackup(source, new AbortController().signal)) === undefined
}

async function verifyAll({ from, ...options }: RestoreSource, print: Output['out']): Promise<string> {
  const { verifyArchive } = await import('../backup/archive/verify.js')
  const reports = await verifyArchive(from, options)
  for (const { timeline, clusterId, parent, periods, bytes, problems } of reports) {
    await print(`cluster ${clusterId}, timeline ${timeline}: ${bytes} bytes`)
    if (parent) await print(`  began from ${parent.timeline} as of ${formatDateMs(parent.atMs)}`)
    for (const { fromMs, toMs, points } of periods)
      await print(`  restorable from ${formatDateMs(fromMs)} to ${formatDateMs(toMs)}: ${countOf(points, 'point')}`)
    for (const problem of problems) await print(`  problem: ${printable(withFlagHint(problem, archiveOptions))}`)
  }
  const { length } = reports.flatMap(({ problems }) => problems)
  if (length > 0) throw new CorruptionError(`${from} has ${countOf(length, 'problem')}`, 'BAD_BACKUP')
  if (reports.every(({ periods }) => periods.length === 0))
    throw new RefusedError('NO_RESTORE_POINT', `${from} has no restore point yet: its first base copy is incomplete`)
  // The moment in which the archive is needed is too late to learn this.
  const { openRestorePoint } = await import('../backup/archive/restore-point.js')
  await openRestorePoint({ from, ...options }, new AbortController().signal).catch((error: unknown) => {
    if (error instanceof InvalidArgumentError)
      warn('verify', 'the timelines are not one line, so a restore needs --cluster')
  })
  return `${from} is intact`
}

/** Shows which keys are configured without revealing them. */
export const keyId: Command = {
  usage: '',
  options: {},
  arguments: 0,
  examples: ['quorate key-id'],
  run: async () => {
    const keys = keysOf(encryptionIn(process.env))
    if (keys.length === 0) throw new InvalidArgumentError('Expected QUORATE_ARCHIVE_KEY or QUORATE_ARCHIVE_KEY_FILE')
    return keys.map((await import('../backup/archive/envelope.js')).keyIdOf).join('\n')
  },
}
