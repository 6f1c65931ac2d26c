/**
 * Converts the flags of `quorate serve`, and the variables that it shares with `open`, to the options of a store.
 *
 * Invariant: nothing unauthenticated listens beyond loopback, unless a setting of its own allows it.
 */

import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { InvalidArgumentError } from '../../base/errors.js'
import { withoutUndefined } from '../../base/options/options.js'
import { isSameAddress } from '../../cluster/discovery/advertised-address.js'
import { withVariables } from '../../objects/s3-settings.js'
import type { BootstrapOptions, ClusterNode } from '../../shard/map/cluster-map.js'
import { checkNodeId } from '../../shard/map/map-checks.js'
import { isLoopback, parseAddress, type TcpOptions } from '../../transport/tcp/options.js'
import type { ClientOptions, MemberOptions } from '../options.js'
import { type Flags, SettingReader } from './setting-reader.js'
import { parseTaskHeap } from './setting-table.js'

/** The port of the first initial member that is listed without an address. */
const firstPort = 7001

export interface ServeSettings {
  readonly node: Omit<MemberOptions, 'transport'>
  readonly tcp: TcpOptions
  /** Where the status page listens, if anywhere. */
  readonly http: { readonly host: string; readonly port: number } | undefined
}

const restoreDetails = ['restore-at', 'restore-cluster', 'restore-keep-expired'] as const

/** The settings of `quorate serve`. Like all functions here, it throws InvalidArgumentError. */
export function settingsOf(flags: Flags, environment: NodeJS.ProcessEnv, isAuthenticated: boolean): ServeSettings {
  const read = new SettingReader(flags, environment)
  const { node, tcp } = memberSettingsOf(read, isAuthenticated)
  const store = storeSettingsOf(read)
  // A node that only stores data should not spend its processors on the tasks of built-in jobs.
  const defaults = Object.keys(store.jobs).length === 0 && { workers: 0 }
  return { node: { ...defaults, ...node, ...store }, tcp, http: httpOf(read) }
}

/** The settings that are also options of `open`. `archive` is the destination among those options. */
export function storeSettingsOf(read: SettingReader, archive?: string) {
  return {
    jobs: jobsOf(read),
    limits: withoutUndefined({
      maxKeyBytes: read.integer('max-key-bytes'),
      maxValueBytes: read.integer('max-value-bytes'),
      maxBatchOperations: read.integer('max-batch-operations'),
      maxBatchBytes: read.integer('max-batch-bytes'),
      maxPageEntries: read.integer('max-page-entries'),
      maxPageBytes: read.integer('max-page-bytes'),
    }),
    tuning: withoutUndefined({
      electionTimeoutMs: read.integer('election-timeout-ms'),
      heartbeatIntervalMs: read.integer('heartbeat-interval-ms'),
      cacheBytes: read.integer('cache-bytes'),
    }),
    ...withoutUndefined({
      location: read.text('data'),
      workers: read.integer('workers'),
      taskHeapBytes: parseTaskHeap(read.text('task-heap'), read.label('task-heap')),
      jobStorage: read.list('job-storage') && { allow: read.list('job-storage')! },
      archive: archiveOf(read, archive),
      diskReserve: diskReserveOf(read),
      longDowntime: read.longDowntime,
      openTimeoutMs: read.integer('open-timeout-ms'),
      directoryTimeoutMs: read.integer('directory-timeout-ms'),
    }),
  }
}

/** A member's place in its cluster. `isAuthenticated` says whether it has a secret or certificates. */
export function memberSettingsOf(
  read: SettingReader,
  isAuthenticated: boolean,
  archive?: MemberOptions['archive'],
): Omit<ServeSettings, 'http'> {
  const nodes = initialMembersOf(read)
  const id = read.text('id') ?? (nodes?.length === 1 ? nodes[0]!.id : undefined)
  if (id === undefined)
    throw new InvalidArgumentError(
      `Expected ${read.spelling('id')} with this node's id${read.hasCommandLine ? ', as in: quorate serve --id a --bootstrap a,b,c' : ''}`,
    )
  checkNodeId(id)
  const node = {
    id,
    location: join('data', id),
    ...entryOf(read, id, nodes, archive),
    rejoinIfCorrupt: read.boolean('rejoin-if-corrupt'),
    ...withoutUndefined({
      checkIntervalMs: read.text('check-interval-ms') === 'off' ? Infinity : read.integer('check-interval-ms'),
      zone: read.text('zone'),
      deadAfterMs: read.text('dead-after-ms') === 'off' ? Infinity : read.integer('dead-after-ms'),
    }),
  }
  return { node, tcp: tcpOf(read, nodes?.find((each) => each.id === id)?.address, isAuthenticated) }
}

export function clientSettingsOf(read: SettingReader): Pick<ClientOptions, 'role' | 'seeds' | 'clusterId'> {
  const seeds = seedsOf(read) ?? initialMembersOf(read)?.map(({ address }) => address)
  if (seeds === undefined)
    throw new InvalidArgumentError(`Expected ${read.spelling('seeds')} with the address of at least one node`)
  return { role: 'client', seeds, clusterId: read.text('cluster-id') }
}

function initialMembersOf(read: SettingReader): ClusterNode[] | undefined {
  return read.list('bootstrap')?.map((entry, position) => {
    const [id, address = read.usesTcp ? `${firstPort + position}` : undefined] = splitPair(entry)
    if (id === '' || id.includes(':') || address === undefined)
      throw read.invalid('bootstrap', 'entries such as a=10.0.0.1:7000', entry)
    return { id: checkNodeId(id), address: read.toAddress('bootstrap', address) }
  })
}

function seedsOf(read: SettingReader): string[] | undefined {
  return read
    .text('seeds')
    ?.split(/[\s,]+/)
    .map((seed) => read.toAddress('seeds', seed))
}

/**
 * A listed node bootstraps, and any other node joins. All nodes can therefore share one environment. A sole initial
 * member keeps the seeds that name other nodes, because they are its only sign that a cluster exists already.
 */
function entryOf(
  read: SettingReader,
  id: string,
  nodes: readonly ClusterNode[] | undefined,
  archive: MemberOptions['archive'],
): Pick<MemberOptions, 'bootstrap' | 'seeds' | 'clusterId'> {
  const clusterId = read.text('cluster-id')
  const seeds = seedsOf(read)
  if (nodes?.some((node) => node.id === id)) {
    const otherSeeds = nodes.length === 1 ? seeds?.filter((seed) => !isSameAddress(seed, nodes[0]!.address)) : undefined
    if (read.isFlag('seeds') && clusterId === undefined && !otherSeeds?.length)
      throw new InvalidArgumentError(
        `Expected either ${read.label('bootstrap')} or ${read.label('seeds')}, got both: a node either creates a cluster or joins one`,
      )
    const layout = {
      groups: read.integer('groups'),
      shards: read.integer('shards'),
      replicas: read.integer('replicas'),
    }
    return {
      ...withoutUndefined({ clusterId, seeds: clusterId === undefined ? otherSeeds : seeds }),
      bootstrap: {
        nodes,
        ...withoutUndefined({ ...layout, name: read.text('name'), restoreFrom: restoreFromOf(read, archive) }),
      },
    }
  }
  if (nodes !== undefined && seeds === undefined)
    throw new InvalidArgumentError(
      `Node ${id} is not in ${read.label('bootstrap')}: add it, or join through ${read.spelling('seeds')}`,
    )
  for (const name of ['restore', ...restoreDetails, 'groups', 'shards', 'replicas', 'name'] as const)
    if (read.text(name) !== undefined && (nodes === undefined || read.isFlag(name)))
      throw new InvalidArgumentError(
        `${read.label(name)} applies only to a new cluster: list this node in ${read.spelling('bootstrap')}${read.hasCommandLine ? `, as in --bootstrap ${id}` : ''}`,
      )
  return withoutUndefined({ clusterId, seeds })
}

function archiveOf(read: SettingReader, given: string | undefined): MemberOptions['archive'] {
  const to = read.text('archive') ?? given ?? read.leading('archive', 'archive-retention-ms', 'archive-interval-ms')
  if (to === undefined) return undefined
  const retentionMs = read.text('archive-retention-ms') === 'forever' ? Infinity : read.integer('archive-retention-ms')
  return {
    to,
    ...withoutUndefined({
      retentionMs,
      intervalMs: read.integer('archive-interval-ms'),
      encryptionKey: read.archiveKeys,
    }),
  }
}

/** A program that can write its `archive` can also restore it, with the same credentials and key. */
export function restoreFromOf(read: SettingReader, archive: MemberOptions['archive']): BootstrapOptions['restoreFrom'] {
  const from = read.leading('restore', ...restoreDetails)
  if (from === undefined) return undefined
  const rest = withoutUndefined({
    at: read.text('restore-at'),
    cluster: read.text('restore-cluster'),
    keepExpired: read.boolean('restore-keep-expired') || undefined,
    encryptionKey: read.archiveKeys ?? archive?.encryptionKey,
    s3: from.startsWith('s3://') ? withVariables(read.environment, archive?.s3) : undefined,
  })
  return Object.keys(rest).length === 0 ? from : { from, ...rest }
}

function tcpOf(read: SettingReader, listed: string | undefined, isAuthenticated: boolean): TcpOptions {
  const listen = read.address('listen') ?? listed
  // A transport that the program has created knows its address.
  if (read.transport !== undefined && 'send' in read.transport) return {}
  if (listen === undefined)
    throw new InvalidArgumentError(
      `Expected ${read.spelling('listen')} with the address of this node, or ${read.spelling('bootstrap')} with a list that has it`,
    )
  if (!read.usesTcp) return { listen, advertise: read.address('advertise') }
  const insecureAllowRemote = read.boolean('insecure-allow-remote')
  const insecureAllowPlain = read.boolean('insecure-allow-plain')
  const { host } = parseAddress(listen)
  if (!isLoopback(host) && (!isAuthenticated || insecureAllowPlain) && !insecureAllowRemote)
    throw new InvalidArgumentError(
      `Refusing to listen on ${listen}: anyone who can reach the port could join, read and write. ${isAuthenticated ? `Remove ${read.label('insecure-allow-plain')}` : 'Set QUORATE_SECRET'}, or set ${read.spelling('insecure-allow-remote')} on a network that you trust`,
      'INSECURE_LISTEN',
    )
  const isWildcard = host === '0.0.0.0' || host === '::'
  const advertise = read.address('advertise') ?? (isWildcard ? listed : undefined)
  return { listen, advertise, insecureAllowRemote, insecureAllowPlain }
}

export function httpOf(read: SettingReader): ServeSettings['http'] {
  const address = read.address('http')
  const allowsRemote = read.boolean('http-allow-remote')
  if (address === undefined) return undefined
  const target = parseAddress(address)
  if (!isLoopback(target.host) && !allowsRemote)
    throw new InvalidArgumentError(
      `Refusing to serve the status on ${address}: its metrics and probes have no authentication, and show addresses, queue names and errors. Set ${read.spelling('http-allow-remote')} on a network that you trust`,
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
