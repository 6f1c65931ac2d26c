/** The flags of `quorate serve` with their help texts, and all variables that `open` and the commands read. */

import { InvalidArgumentError } from '../../base/errors.js'
import { minTaskHeapBytes } from '../../mapreduce/api/limits.js'
import { defaultLimits } from '../../protocol/limits.js'

const limit = (what: string, defaultValue: number) => `${what}, the same on all nodes; default: ${defaultValue}`

export const transportHelp = 'the module of your own transport; default: QUORATE_TRANSPORT, or else TCP'

export const taskHeapHelp =
  'the JavaScript heap limit of each task, such as 2G or 800M; default: 512M, if memory allows'

export const serveOptions = {
  id: "this node's id; default: the only node in --bootstrap",
  bootstrap: 'the initial members of a new cluster, as ID=ADDRESS,…; ids alone get 127.0.0.1:7001, :7002 and so on',
  seeds: 'comma-separated addresses of a cluster to join',
  'cluster-id': 'the id of the cluster; with it, the node never creates a cluster, and refuses any other',
  data: 'the data directory; default: ./data/ID',
  listen: 'the address, or port on 127.0.0.1, for other nodes and clients; default: the address in --bootstrap',
  advertise: 'the address at which other nodes reach this one, if it differs from --listen',
  transport: transportHelp,
  http: 'the address, or port on 127.0.0.1, of the status page, /metrics, /live and /ready; default: none',
  archive: 'a directory or s3://BUCKET/PREFIX for continuous backup; QUORATE_ARCHIVE_KEY encrypts it',
  'archive-retention-ms': 'how far back a restore can go, or "forever"; default: 7 days',
  'archive-interval-ms': 'the time between two restore points; default: 5000',
  restore: 'a backup or an archive to restore into the new cluster; give it to one of the initial members',
  'restore-at': 'the time to which an archive is restored, with its zone; default: its latest point',
  'restore-cluster': 'the cluster to restore, if several wrote to the archive at the same time',
  'restore-keep-expired': 'also restore the keys that have expired since the backup, with the TTLs that they had then',
  groups: 'the number of Raft groups of a new cluster; default: chosen from the number of members',
  shards: 'the number of shards of a new cluster; default: 64',
  replicas: 'the replication factor of a new cluster; default: 3',
  name: 'the name of a new cluster; default: quorate',
  'election-timeout-ms': 'the election timeout of a new cluster; default: 1000',
  'heartbeat-interval-ms': 'the heartbeat interval of a new cluster; default: 100',
  'max-key-bytes': limit('the maximum size of a key', defaultLimits.maxKeyBytes),
  'max-value-bytes': limit('the maximum size of a value', defaultLimits.maxValueBytes),
  'max-batch-operations': limit('the maximum operations in a transaction', defaultLimits.maxBatchOperations),
  'max-batch-bytes': limit('the maximum size of a transaction', defaultLimits.maxBatchBytes),
  'max-page-entries': limit('the maximum entries in a page of a scan', defaultLimits.maxPageEntries),
  'max-page-bytes': limit('the target size of a page of a scan', defaultLimits.maxPageBytes),
  'cache-bytes': "the size of LevelDB's block cache; default: 67108864 (64 MiB)",
  'disk-reserve':
    'the free space below which writes that add data are refused: a percentage, a maximum size, both, or "off"; default: 30%,256M',
  jobs: 'the MapReduce jobs whose tasks may run here, as NAME=FILE,…',
  workers:
    'the number of processes for MapReduce tasks; default: 0, or with --jobs as many as processors and memory allow',
  'job-storage': 'the places that MapReduce jobs may read and write, as s3://BUCKET/DIRECTORY,…; default: none',
  'task-heap': taskHeapHelp,
  'open-timeout-ms': 'how long to wait for a seed; default: 10000',
  'directory-timeout-ms': 'how long to wait for a data directory that is in use; default: 0',
  'check-interval-ms': 'the pause between background checks of the replicas, or "off"; default: 24 hours',
  zone: "this node's availability zone or rack; each group's replicas are spread over the zones",
  'dead-after-ms': 'how long a member may be silent before others take its replicas, or "off"; default: 15 minutes',
  'long-downtime':
    '"count" or "ignore" a stop of more than 30 days, if no other node can confirm it; default: refuse to expire keys',
  'rejoin-if-corrupt': 'set a corrupt data directory aside, and copy the data from the other nodes',
  'insecure-allow-remote': 'allow --listen beyond loopback without QUORATE_SECRET or certificates',
  'insecure-allow-plain': 'also accept peers without credentials, while a running cluster gets its first ones',
  'http-allow-remote': 'allow --http beyond loopback, for the metrics and the probes; the page stays on loopback',
} as const

export type ServeOption = keyof typeof serveOptions

export const serveFlags: readonly ServeOption[] = [
  'restore-keep-expired',
  'rejoin-if-corrupt',
  'insecure-allow-remote',
  'insecure-allow-plain',
  'http-allow-remote',
]

export const variableOf = (name: string) => `QUORATE_${name.toUpperCase().replaceAll('-', '_')}`

export const certificateFiles = ['tls-key', 'tls-cert', 'tls-ca'].map(variableOf)
const credentialFiles = [...['secret-file', 'clients-file'].map(variableOf), ...certificateFiles]
export const credentialVariables = [variableOf('secret'), ...credentialFiles]

export const knownVariables = [
  ...[...Object.keys(serveOptions), 'role', 'leveldb', 'archive-key', 'archive-key-file'].map(variableOf),
  ...credentialVariables,
]

/** A cluster has no id before its first start, and a host may have no zone. */
export const mayBeEmpty = ['cluster-id', 'zone'].map(variableOf)

/** These must have no quotes and nothing unexpanded. A zone is no path, but `$(ZONE)` would join all zones into one. */
export const pathVariables = [
  ...['data', 'archive', 'archive-key-file', 'restore', 'jobs', 'job-storage', 'zone'].map(variableOf),
  ...credentialFiles,
]

/** Parses `--task-heap`, which `run` and `serve` share, into bytes. `M`, `MB` and `MiB` all mean 1024 × 1024 bytes. */
export function parseTaskHeap(text: string | undefined, label = '--task-heap'): number | undefined {
  if (text === undefined) return undefined
  const [, number, unit = ''] = /^(\d{1,13}(?:\.\d+)?) ?(?:([kmg])(?:i?b)?)?$/i.exec(text) ?? []
  const bytes = Math.ceil(Number(number) * 1024 ** ['', 'k', 'm', 'g'].indexOf(unit.toLowerCase()))
  if (!Number.isSafeInteger(bytes) || bytes < minTaskHeapBytes)
    throw new InvalidArgumentError(`Expected ${label} to be a size of at least 16M, such as 800M or 2G, got "${text}"`)
  return bytes
}
