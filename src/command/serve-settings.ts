/**
 * The settings of `quorate serve`: its flags, their environment variables, and the node options that they stand for.
 *
 * Invariants:
 * 1. A flag overrides its variable, and an error names the one that was used.
 * 2. Nothing unauthenticated listens beyond loopback, unless a flag of its own allows it.
 */

import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { InvalidArgumentError } from '../base/errors.js'
import type { MemberOptions } from '../node/options.js'
import type { BootstrapOptions, ClusterNode } from '../shard/map/cluster-map.js'
import { checkNodeId } from '../shard/map/map-checks.js'
import { isLoopback, parseAddress, type TcpOptions } from '../transport/tcp/options.js'
import { archiveKeysOf } from './archive-key.js'
import { withFlags } from './flag-names.js'
import type { CliOptions } from './options.js'
import { type ServeOption, serveOptions } from './serve-options.js'
import { parseTaskHeap } from './task-heap.js'

/** The port of the first initial member that is listed without an address. */
const firstPort = 7001

export interface ServeSettings {
  readonly node: Omit<MemberOptions, 'transport'>
  readonly tcp: TcpOptions
  /** Where the status page listens, if anywhere. */
  readonly http: { readonly host: string; readonly port: number } | undefined
}

export const variableOf = (name: string) => `QUORATE_${name.toUpperCase().replaceAll('-', '_')}`

/** Reads each setting from its flag, or else from its variable. An empty variable counts as unset. */
class SettingReader {
  readonly #flags: CliOptions
  readonly #environment: NodeJS.ProcessEnv
  #archiveKeys: string | undefined

  constructor(flags: CliOptions, environment: NodeJS.ProcessEnv) {
    this.#flags = flags
    this.#environment = environment
  }

  /** The file is read once, because it may be a pipe. */
  get archiveKeys(): string | undefined {
    this.#archiveKeys ??= archiveKeysOf(this.#environment)
    return this.#archiveKeys
  }

  /** Reads a setting without which the `dependents` would have no effect. */
  leading(name: ServeOption, ...dependents: ServeOption[]): string | undefined {
    const text = this.text(name)
    const ignored = dependents.find((dependent) => text === undefined && this.text(dependent) !== undefined)
    if (ignored !== undefined) throw new InvalidArgumentError(`${this.label(ignored)} needs --${name}`)
    return text
  }

  isFlag(name: ServeOption): boolean {
    const flag = this.#flags[name]
    return flag !== undefined && flag !== this.#environment[variableOf(name)]
  }

  label(name: ServeOption): string {
    return this.isFlag(name) ? `--${name}` : variableOf(name)
  }

  invalid(name: ServeOption, expected: string, value = this.text(name)): InvalidArgumentError {
    return new InvalidArgumentError(`Expected ${this.label(name)} to be ${expected}, got "${value}"`)
  }

  text(name: ServeOption): string | undefined {
    const flag = this.#flags[name]?.trim()
    if (flag === '') throw new InvalidArgumentError(`Expected a value for --${name}, got an empty string`)
    return flag ?? (this.#environment[variableOf(name)]?.trim() || undefined)
  }

  list(name: ServeOption): string[] | undefined {
    return this.text(name)?.split(/\s*,\s*/)
  }

  integer(name: ServeOption): number | undefined {
    const text = this.text(name)
    if (text !== undefined && !/^[0-9]{1,12}$/.test(text)) throw this.invalid(name, 'an integer')
    return text === undefined ? undefined : Number(text)
  }

  boolean(name: ServeOption): boolean {
    const text = this.text(name) ?? 'false'
    if (!/^(?:true|false|1|0)$/.test(text)) throw this.invalid(name, 'true or false')
    return text === 'true' || text === '1'
  }

  /** Checks an address that the setting contains. A port alone is on 127.0.0.1. */
  toAddress(name: ServeOption, text: string): string {
    const address = /^[0-9]+$/.test(text) ? `127.0.0.1:${text}` : text
    try {
      parseAddress(address)
    } catch {
      throw this.invalid(name, 'an address such as 127.0.0.1:7001, or a port', text)
    }
    return address
  }

  address(name: ServeOption): string | undefined {
    const text = this.text(name)
    return text === undefined ? undefined : this.toAddress(name, text)
  }
}

/** `isAuthenticated` says whether the node has a secret or certificates. Throws InvalidArgumentError. */
export function settingsOf(flags: CliOptions, environment: NodeJS.ProcessEnv, isAuthenticated: boolean): ServeSettings {
  const read = new SettingReader(flags, environment)
  const nodes = read.list('bootstrap')?.map((entry, position): ClusterNode => {
    const [id, address = `${firstPort + position}`] = splitPair(entry)
    if (id === '' || id.includes(':')) throw read.invalid('bootstrap', 'entries such as a=10.0.0.1:7000', entry)
    return { id: checkNodeId(id), address: read.toAddress('bootstrap', address) }
  })
  const id = read.text('id') ?? (nodes?.length === 1 ? nodes[0]!.id : undefined)
  if (id === undefined)
    throw new InvalidArgumentError("Expected --id with this node's id, as in: quorate serve --id a --bootstrap a,b,c")
  checkNodeId(id)
  const jobs = jobsOf(read)
  const node = {
    id,
    location: read.text('data') ?? join('data', id),
    jobs,
    ...entryOf(read, id, nodes),
    limits: defined({
      maxKeyBytes: read.integer('max-key-bytes'),
      maxValueBytes: read.integer('max-value-bytes'),
      maxBatchOperations: read.integer('max-batch-operations'),
      maxBatchBytes: read.integer('max-batch-bytes'),
      maxPageEntries: read.integer('max-page-entries'),
      maxPageBytes: read.integer('max-page-bytes'),
    }),
    tuning: defined({
      electionTimeoutMs: read.integer('election-timeout-ms'),
      heartbeatIntervalMs: read.integer('heartbeat-interval-ms'),
      cacheBytes: read.integer('cache-bytes'),
    }),
    rejoinIfCorrupt: read.boolean('rejoin-if-corrupt'),
    ...defined({
      // A node that only stores data should not spend its processors on the tasks of built-in jobs.
      workers: read.integer('workers') ?? (Object.keys(jobs).length === 0 ? 0 : undefined),
      taskHeapBytes: parseTaskHeap(read.text('task-heap'), read.label('task-heap')),
      jobStorage: read.list('job-storage') && { allow: read.list('job-storage') },
      archive: archiveOf(read),
      diskReserve: diskReserveOf(read),
      openTimeoutMs: read.integer('open-timeout-ms'),
      checkIntervalMs: read.text('check-interval-ms') === 'off' ? Infinity : read.integer('check-interval-ms'),
      zone: read.text('zone'),
      deadAfterMs: read.text('dead-after-ms') === 'off' ? Infinity : read.integer('dead-after-ms'),
    }),
  }
  const listed = nodes?.find((each) => each.id === id)?.address
  return { node, tcp: tcpOf(read, listed, isAuthenticated), http: httpOf(read) }
}

/** A listed node bootstraps, and any other node joins. All nodes can therefore share one environment. */
function entryOf(
  read: SettingReader,
  id: string,
  nodes: readonly ClusterNode[] | undefined,
): Pick<MemberOptions, 'bootstrap' | 'seeds' | 'clusterId'> {
  const clusterId = read.text('cluster-id')
  const seeds = read
    .text('seeds')
    ?.split(/[\s,]+/)
    .map((seed) => read.toAddress('seeds', seed))
  if (nodes?.some((node) => node.id === id)) {
    if (read.isFlag('seeds') && clusterId === undefined)
      throw new InvalidArgumentError(
        `Expected either ${read.label('bootstrap')} or --seeds, got both: a node either creates a cluster or joins one`,
      )
    const layout = {
      groups: read.integer('groups'),
      shards: read.integer('shards'),
      replicas: read.integer('replicas'),
    }
    return {
      ...(clusterId !== undefined && defined({ clusterId, seeds })),
      bootstrap: { nodes, ...defined({ ...layout, name: read.text('name'), restoreFrom: restoreFromOf(read) }) },
    }
  }
  if (nodes !== undefined && seeds === undefined)
    throw new InvalidArgumentError(`Node ${id} is not in ${read.label('bootstrap')}: add it, or join through --seeds`)
  for (const name of ['restore', 'restore-at', 'restore-cluster', 'groups', 'shards', 'replicas', 'name'] as const)
    if (read.text(name) !== undefined && (nodes === undefined || read.isFlag(name)))
      throw new InvalidArgumentError(
        `${read.label(name)} applies only to a new cluster: list this node in --bootstrap, as in --bootstrap ${id}`,
      )
  return defined({ clusterId, seeds })
}

function archiveOf(read: SettingReader): MemberOptions['archive'] {
  const to = read.leading('archive', 'archive-retention-ms', 'archive-interval-ms')
  if (to === undefined) return undefined
  const retentionMs = read.text('archive-retention-ms') === 'forever' ? Infinity : read.integer('archive-retention-ms')
  return {
    to,
    ...defined({ retentionMs, intervalMs: read.integer('archive-interval-ms'), encryptionKey: read.archiveKeys }),
  }
}

function restoreFromOf(read: SettingReader): BootstrapOptions['restoreFrom'] {
  const from = read.leading('restore', 'restore-at', 'restore-cluster')
  if (from === undefined) return undefined
  const rest = defined({
    at: read.text('restore-at'),
    cluster: read.text('restore-cluster'),
    encryptionKey: read.archiveKeys,
  })
  return Object.keys(rest).length === 0 ? from : { from, ...rest }
}

function tcpOf(read: SettingReader, listed: string | undefined, isAuthenticated: boolean): TcpOptions {
  const listen = read.address('listen') ?? listed
  if (listen === undefined)
    throw new InvalidArgumentError(
      'Expected --listen with the address of this node, or --bootstrap with a list that has it',
    )
  const insecureAllowRemote = read.boolean('insecure-allow-remote')
  const insecureAllowPlain = read.boolean('insecure-allow-plain')
  const { host } = parseAddress(listen)
  if (!isLoopback(host) && (!isAuthenticated || insecureAllowPlain) && !insecureAllowRemote)
    throw new InvalidArgumentError(
      `Refusing to listen on ${listen}: anyone who can reach the port could join, read and write. ${isAuthenticated ? `Remove ${read.label('insecure-allow-plain')}` : 'Set QUORATE_SECRET'}, or pass --insecure-allow-remote on a network that you trust`,
      'INSECURE_LISTEN',
    )
  const isWildcard = host === '0.0.0.0' || host === '::'
  const advertise = read.address('advertise') ?? (isWildcard ? listed : undefined)
  return { listen, advertise, insecureAllowRemote, insecureAllowPlain }
}

function httpOf(read: SettingReader): ServeSettings['http'] {
  const address = read.address('http')
  const allowsRemote = read.boolean('http-allow-remote')
  if (address === undefined) return undefined
  const target = parseAddress(address)
  if (!isLoopback(target.host) && !allowsRemote)
    throw new InvalidArgumentError(
      `Refusing to serve the status page on ${address}: it has no authentication, and shows addresses, lock names and errors. Pass --http-allow-remote on a network that you trust`,
      'INSECURE_LISTEN',
    )
  return target
}

/** A percentage alone has no maximum: under the default one, it would change nothing on most volumes. */
function diskReserveOf(read: SettingReader): MemberOptions['diskReserve'] {
  const text = read.text('disk-reserve')
  if (text === undefined) return undefined
  if (text === 'off') return false
  const [isMatch, percent, size, unit] = /^(?:([\d.]+)%(?:,(?=.)|$))?(?:([1-9]\d*)([KMG])?)?$/i.exec(text) ?? []
  const fraction = percent === undefined ? undefined : Number(percent) / 100
  if (!isMatch || (fraction !== undefined && !(fraction > 0 && fraction <= 0.5)))
    throw read.invalid('disk-reserve', 'a percentage up to 50%, a size such as 512M, both as in 10%,2G, or "off"')
  const unitBytes = unit === undefined ? 1 : 1024 ** ('KMG'.indexOf(unit.toUpperCase()) + 1)
  return { fraction, maxBytes: size === undefined ? Infinity : Number(size) * unitBytes }
}

function jobsOf(read: SettingReader): Record<string, URL> {
  const entries = (read.list('jobs') ?? []).map((entry) => {
    const [name, path] = splitPair(entry)
    if (!path || !existsSync(path)) throw read.invalid('jobs', 'NAME=FILE with a file that exists', entry)
    return [name, pathToFileURL(path)]
  })
  return Object.fromEntries(entries)
}

function splitPair(entry: string): [name: string, value?: string] {
  const at = entry.indexOf('=')
  return at < 0 ? [entry] : [entry.slice(0, at), entry.slice(at + 1)]
}

function defined<Values extends object>(values: Values): { [Name in keyof Values]?: NonNullable<Values[Name]> } {
  return Object.fromEntries(Object.entries(values).filter(([, value]) => value !== undefined)) as object
}

/** The options inside `archive` and `restoreFrom`, as their flags name them. */
const flattenedNames: Readonly<Record<string, string>> = {
  at: 'restoreAt',
  cluster: 'restoreCluster',
  retentionMs: 'archiveRetentionMs',
  intervalMs: 'archiveIntervalMs',
}

/** Replaces the names of options in a message of the library with those of the flags. */
export function withFlagNames(message: string): string {
  const named = message
    .replaceAll('`secret`', 'QUORATE_SECRET')
    .replaceAll('`clients`', 'QUORATE_CLIENTS_FILE')
    .replaceAll('`tls`', 'QUORATE_TLS_*')
    .replace(/`(at|cluster|retentionMs|intervalMs)(?=[`:])/g, (_, name: string) => `\`${flattenedNames[name]}`)
    .replace(/`?\b((?:electionTimeout|heartbeatInterval)Ms)\b`?/g, '`$1`')
  return withFlags(named, serveOptions)
}
