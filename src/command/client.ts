/**
 * Opens the store that a command works on: a cluster, or a local store that no other process has open.
 *
 * This file and the commands import heavy modules where they are used, so that help, usage errors and small commands
 * start quickly.
 */

import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { InvalidArgumentError } from '../base/errors.js'
import type { WaitOptions } from '../kv/kv.js'
import type { LocksOptions } from '../lock/index.js'
import { transportHelp } from '../node/environment/setting-table.js'
import type { LocalStore } from '../node/local.js'
import type { Node } from '../node/node.js'
import type { LocalOptions } from '../node/options.js'
import type { Limits } from '../protocol/limits.js'
import type { Store } from '../view/store.js'
import { withFlagHint } from './flag-hints.js'
import { type CliOptions, timeoutOf } from './options.js'

export const clusterOptions = {
  seeds: 'comma-separated addresses of nodes (default: QUORATE_SEEDS); the secret is read from QUORATE_SECRET',
  transport: transportHelp,
}
export const storeOptions = {
  ...clusterOptions,
  local: 'instead of --seeds: the directory of a local (unreplicated) store that no other process has open',
  'timeout-ms': 'give up after this many milliseconds',
}

const defaultSeeds = () => process.env['QUORATE_SEEDS']

/** Connects to a cluster as a client. `--seeds` and `--transport` default to their variables. */
export async function openClient(
  { seeds: option, transport: module }: CliOptions,
  {
    timeoutMs,
    locks = {},
    limits = {},
  }: WaitOptions & { readonly locks?: LocksOptions; readonly limits?: Partial<Limits> } = {},
): Promise<Node> {
  const list = option ?? defaultSeeds()
  if (list === undefined)
    throw new InvalidArgumentError('Expected --seeds with the address of at least one node, or QUORATE_SEEDS')
  const source = option === undefined ? 'QUORATE_SEEDS' : '--seeds'
  const seeds = list.trim().split(/[\s,]+/)
  const [{ SettingReader }, { ConfiguredTransport }] = await Promise.all([
    import('../node/environment/setting-reader.js'),
    import('../node/environment/configured-transport.js'),
  ])
  const read = new SettingReader({ transport: module }, process.env)
  const invalid = seeds.find((seed) => read.usesTcp && !/^[^/]+:[0-9]+$/.test(seed))
  if (invalid !== undefined)
    throw new InvalidArgumentError(
      `Expected ${source} to be addresses such as 127.0.0.1:7001, got "${invalid}": other addresses need --transport`,
    )
  const warn = (line: string) => process.emitWarning(withFlagHint(line, clusterOptions))
  const transport = await ConfiguredTransport.load(read, { role: 'client', info: () => {}, warn })
  const clusterId = read.text('cluster-id')
  return transport.openNode({ role: 'client', seeds, clusterId, locks, limits, openTimeoutMs: timeoutMs })
}

export async function withClient<Result>(
  cliOptions: CliOptions,
  run: (node: Node) => Promise<Result>,
  limits: Partial<Limits> = {},
): Promise<Result> {
  const node = await openClient(cliOptions, { ...timeoutOf(cliOptions), limits })
  return run(node).finally(() => node.close())
}

/** Opens a local store that must already exist, so that a misspelled path does not create a new one. */
export async function openExistingLocal(
  location: string,
  options: Omit<LocalOptions, 'location'> = {},
): Promise<LocalStore> {
  const { localDatabaseName } = await import('../engine/directory/data-directory.js')
  if (!existsSync(join(location, localDatabaseName)))
    throw new InvalidArgumentError(`There is no local store in ${location}`)
  return openLocalDirectory({ ...options, location })
}

/**
 * Opens or creates the local store of `--local`. `QUORATE_LONG_DOWNTIME` applies as it does to `open`. With
 * `isRestoring`, a new directory is no store until a restore has filled it.
 */
export async function openLocalDirectory(options: LocalOptions, isRestoring = false): Promise<LocalStore> {
  const [{ openLocalWith }, { SettingReader }] = await Promise.all([
    import('../node/local.js'),
    import('../node/environment/setting-reader.js'),
  ])
  return openLocalWith({ ...options, longDowntime: new SettingReader({}, process.env).longDowntime }, isRestoring)
}

/** Checks that exactly one of `--seeds` and `--local` was given. `QUORATE_SEEDS` counts only if neither was. */
export function checkStoreOptions({ seeds, local, transport }: CliOptions): void {
  if (transport !== undefined && local !== undefined)
    throw new InvalidArgumentError('Expected either --transport or --local, but not both')
  if (seeds !== undefined && local !== undefined)
    throw new InvalidArgumentError('Expected either --seeds or --local, but not both')
  if ((seeds ?? local ?? defaultSeeds()) === undefined)
    throw new InvalidArgumentError('Expected either --seeds or --local, or QUORATE_SEEDS in the environment')
}

/** Runs a function with the `kv` of the cluster or local store that the options name, and then closes it. */
export async function withKv<Result>(
  cliOptions: CliOptions,
  run: (kv: Store) => Promise<Result>,
  limits: Partial<Limits> = {},
): Promise<Result> {
  const { local } = cliOptions
  checkStoreOptions(cliOptions)
  if (local === undefined) return withClient(cliOptions, ({ kv }) => run(kv), limits)
  const store = await openExistingLocal(local, { limits })
  return run(store.kv).finally(() => store.close())
}
