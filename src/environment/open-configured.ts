/**
 * Implements `open`: it lays the environment's settings over the program's options, and opens the store of its role.
 *
 * Invariant: an error names variables, and not the flags or the options that they stand for.
 */

import { InvalidArgumentError, QuorateError } from '../base/errors.js'
import { withoutUndefined } from '../base/options/options.js'
import { isUrl } from '../base/urls.js'
import { findMissingJobs } from '../node/check-values.js'
import { type LocalStore, openLocal } from '../node/local.js'
import type { Node } from '../node/node.js'
import { localTuning, nodeShapes } from '../node/option-shapes.js'
import { withVariables } from '../objects/s3-settings.js'
import { ConfiguredTransport } from './configured-transport.js'
import { roleOf, type StoreRole } from './roles.js'
import { SettingReader } from './setting-reader.js'
import { serveOptions, variableOf } from './setting-table.js'
import { clientSettingsOf, httpOf, memberSettingsOf, restoreFromOf, storeSettingsOf } from './settings.js'
import { withStatusServer } from './status-server.js'
import type { OpenOptions } from './types.js'

type StoreOptions = Omit<OpenOptions, 'transport' | 'env'>

export async function openConfigured(
  { transport, ...given }: Omit<OpenOptions, 'env'>,
  environment: NodeJS.ProcessEnv,
): Promise<Node | LocalStore> {
  try {
    const role = roleOf(environment)
    const read = new SettingReader({}, environment, transport)
    if (/^(?:true|false)$/i.test(`${read.text('bootstrap')}`))
      throw read.invalid('bootstrap', 'a list of the initial members, such as a=10.0.0.1:7000')
    if (read.usesTcp && read.text('seeds')?.includes('=')) throw read.invalid('seeds', 'addresses without ids')
    const options = withAwsVariables(merged(given, read), environment, role)
    const [missing] = role === 'client' ? [] : findMissingJobs(options)
    if (missing !== undefined) throw new InvalidArgumentError(missing, 'INVALID_JOB')
    const { store } = await withStatusServer(httpOf(read), options, () => openAs(role, read, options))
    // The key is read on demand, because a client that takes no backups may lack the key's file.
    const backups = 'cluster' in store ? store.cluster : store
    backups.useBackupKey(() => read.archiveKeys ?? given.archive?.encryptionKey)
    return store
  } catch (error) {
    if (error instanceof QuorateError) {
      // An uncaught error is printed by its stack.
      error.stack = withVariableNames(`${error.stack}`)
      error.message = withVariableNames(error.message)
    }
    throw error
  }
}

/** Nested options are merged too, so that `QUORATE_ARCHIVE` keeps the program's credentials, for example. */
function merged(given: StoreOptions, read: SettingReader): StoreOptions {
  const settings: StoreOptions = storeSettingsOf(read, given.archive?.to)
  const nested = (['jobs', 'limits', 'tuning', 'archive', 'jobStorage'] as const)
    .filter((name) => given[name] !== undefined)
    .map((name) => [name, { ...given[name], ...settings[name] }])
  return { ...withoutUndefined(given), ...settings, ...Object.fromEntries(nested) }
}

function withAwsVariables(options: StoreOptions, environment: NodeJS.ProcessEnv, role: StoreRole): StoreOptions {
  const { archive, jobStorage } = options
  const s3 = role !== 'client' && isUrl(archive?.to) && withVariables(environment, archive!.s3)
  return {
    ...options,
    ...(s3 && { archive: { ...archive!, s3 } }),
    ...withoutUndefined({ jobStorage: withVariables(environment, jobStorage, true) }),
  }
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
    warn: (line) => (logger ? logger.warn(`quorate: ${line}`) : process.emitWarning(`quorate: ${line}`)),
  })
  if (role === 'client')
    return transport.openNode({ ...only(options, Object.keys(nodeShapes.client)), ...clientSettingsOf(read) })
  const { node, tcp } = memberSettingsOf(read, transport.isAuthenticated, options.archive)
  return transport.openNode({ ...node, ...withoutUndefined(options) }, tcp)
}

function only<Options extends object>(options: Options, names: readonly string[]): Options {
  return Object.fromEntries(Object.entries(options).filter(([name]) => names.includes(name))) as Options
}

function withVariableNames(text: string): string {
  const rename = (found: string, flag?: string, option = '') => {
    const name = flag ?? option.replace(/[A-Z]/g, (letter) => `-${letter.toLowerCase()}`)
    const hasNoOption = flag !== undefined || (option in nodeShapes.member && !(option in nodeShapes.open))
    return Object.hasOwn(serveOptions, name) && hasNoOption ? variableOf(name) : found
  }
  return text
    .replace(/, as in:? (?:quorate serve )?--.*/, '')
    .replace(/"[^"\n]*"|(?<= )--([a-z-]+)|`(\w+)(?:: true|\.nodes)?`/g, rename)
    .replace(/\b(?:(p)|P)ass (?=QUORATE_)/g, (_, isLowerCase) => (isLowerCase ? 'set ' : 'Set '))
}
