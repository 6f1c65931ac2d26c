/**
 * Implements `open`: it lays the environment's settings over the program's options, and opens the store of its role.
 *
 * Invariants:
 * 1. An error names no flag, and adds the variables that stand for the options that it names.
 * 2. No setting of the store comes from `process.env` in place of the environment that was given.
 */

import { isDeepStrictEqual } from 'node:util'
import { keysOf } from '../../backup/archive/settings.js'
import type { RestoreInput } from '../../backup/input.js'
import type { RestoreSource } from '../../base/archive-types.js'
import { InvalidArgumentError, QuorateError } from '../../base/errors.js'
import { appendToMessage } from '../../base/message-text.js'
import { withoutUndefined } from '../../base/options/options.js'
import { isUrl } from '../../base/urls.js'
import { parseS3Url, withVariables } from '../../objects/s3-settings.js'
import { findMissingJobs } from '../check-values.js'
import { type LocalStore, openLocal } from '../local.js'
import type { Node } from '../node.js'
import { localTuning, nodeShapes } from '../option-shapes.js'
import { ConfiguredTransport } from './configured-transport.js'
import { variableHint, withVariableHint } from './option-settings.js'
import { roleOf, type StoreRole } from './roles.js'
import { SettingReader } from './setting-reader.js'
import { clientSettingsOf, httpOf, memberSettingsOf, restoreFromOf, storeSettingsOf } from './settings.js'
import { withStatusServer } from './status-server.js'
import type { OpenOptions } from './types.js'
import { checkVariables } from './variable-checks.js'

type StoreOptions = Omit<OpenOptions, 'transport' | 'env'>

export async function openConfigured(
  { transport, ...given }: Omit<OpenOptions, 'env'>,
  environment: NodeJS.ProcessEnv,
): Promise<Node | LocalStore> {
  try {
    checkVariables(environment)
    checkBinary(environment)
    const role = roleOf(environment)
    const read = new SettingReader(undefined, environment, transport)
    if (/^(?:true|false)$/i.test(`${read.text('bootstrap')}`))
      throw read.invalid('bootstrap', 'a list of the initial members, such as a=10.0.0.1:7000')
    if (read.usesTcp && read.text('seeds')?.includes('=')) throw read.invalid('seeds', 'addresses without ids')
    const options = withAwsVariables(withArchiveKey(merged(given, read), given), environment, role)
    const [missing] = role === 'client' ? [] : findMissingJobs(options)
    if (missing !== undefined) throw new InvalidArgumentError(missing, 'INVALID_JOB')
    const { store } = await withStatusServer(httpOf(read), read.label('http'), options, () =>
      openAs(role, read, options),
    )
    const backups = 'cluster' in store ? store.cluster : store
    backups.useEnvironment({
      // The key is read on demand, because a client that takes no backups may lack the key's file.
      readKey: () => read.archiveKeys ?? given.archive?.encryptionKey ?? false,
      completeInput: (input) => inputWithAwsVariables(input, environment),
    })
    return store
  } catch (error) {
    if (error instanceof QuorateError) appendToMessage(error, variableHint(error.namedOptions, environment))
    throw error
  }
}

/** A process loads one binary for all its stores, so only its own environment can choose it. */
function checkBinary({ QUORATE_LEVELDB: wanted }: NodeJS.ProcessEnv): void {
  if (wanted !== undefined && wanted !== process.env['QUORATE_LEVELDB'])
    throw new InvalidArgumentError(
      'QUORATE_LEVELDB applies to the whole process: set it in the environment of the process, and not only in `env`',
    )
}

/** Nested options are merged too, so that `QUORATE_ARCHIVE` keeps the program's credentials, for example. */
function merged(given: StoreOptions, read: SettingReader): StoreOptions {
  const settings: StoreOptions = storeSettingsOf(read, given.archive?.to)
  const nested = (['jobs', 'limits', 'tuning', 'archive', 'jobStorage'] as const)
    .filter((name) => given[name] !== undefined)
    .map((name) => [name, { ...given[name], ...settings[name] }])
  return { ...withoutUndefined(given), ...settings, ...Object.fromEntries(nested) }
}

/** `false` stands for no key, because the archive would otherwise look for an unused one in `process.env`. */
function withArchiveKey(options: StoreOptions, given: StoreOptions): StoreOptions {
  const { archive } = options
  if (archive === undefined) return options
  const own = keysOf(given.archive ?? {})
  if (own.length > 0 && !isDeepStrictEqual(own, keysOf(archive)))
    throw new InvalidArgumentError(
      'The option `archive.encryptionKey` differs from QUORATE_ARCHIVE_KEY or QUORATE_ARCHIVE_KEY_FILE: remove one of them',
    )
  return { ...options, archive: { encryptionKey: false, ...archive } }
}

function withAwsVariables(options: StoreOptions, environment: NodeJS.ProcessEnv, role: StoreRole): StoreOptions {
  const { archive, jobStorage } = options
  const archivesToUrl = role !== 'client' && isUrl(archive?.to)
  // Another kind of URL must not be reported as a lack of credentials for S3.
  if (archivesToUrl) parseS3Url(archive!.to)
  const s3 = archivesToUrl && withVariables(environment, archive!.s3)
  return {
    ...options,
    ...(s3 && { archive: { ...archive!, s3 } }),
    ...withoutUndefined({ jobStorage: withVariables(environment, jobStorage, true) }),
  }
}

function inputWithAwsVariables(input: RestoreInput, environment: NodeJS.ProcessEnv): RestoreInput {
  const source = (typeof input === 'string' ? { from: input } : input) as RestoreSource
  if (!isUrl(source?.from)) return input
  const s3 = withVariables(environment, source.s3, true)
  return s3 === source.s3 ? input : { ...source, s3 }
}

async function openAs(role: StoreRole, read: SettingReader, options: StoreOptions): Promise<Node | LocalStore> {
  const { logger, location = 'data', tuning = {} } = options
  if (role === 'local')
    return openLocal({
      ...only(options, Object.keys(nodeShapes.local)),
      location,
      tuning: only(tuning, Object.keys(localTuning)),
      shards: read.integer('shards'),
      restoreFrom: restoreFromOf(read, options.archive),
    })
  const transport = await ConfiguredTransport.load(read, {
    role,
    info: (line) => logger?.info(`quorate: ${line}`),
    warn(line) {
      const text = `quorate: ${withVariableHint(line, read.environment)}`
      if (logger) logger.warn(text)
      else process.emitWarning(text)
    },
  })
  if (role === 'client')
    return transport.openNode({ ...only(options, Object.keys(nodeShapes.client)), ...clientSettingsOf(read) })
  const { node, tcp } = memberSettingsOf(read, transport.isAuthenticated, options.archive)
  return transport.openNode({ ...node, ...withoutUndefined(options) }, tcp, read.environment)
}

function only<Options extends object>(options: Options, names: readonly string[]): Options {
  return Object.fromEntries(Object.entries(options).filter(([name]) => names.includes(name))) as Options
}
