/** The flags of `quorate serve`, with their help texts. serve-settings.ts reads them. */
import { taskHeapHelp } from './task-heap.js'

const limit = 'a size limit; it must match `limits` of the other nodes'

export const serveOptions = {
  id: "this node's id; default: the only node in --bootstrap",
  bootstrap: 'the initial members of a new cluster, as ID=ADDRESS,…; ids alone get 127.0.0.1:7001, :7002 and so on',
  seeds: 'comma-separated addresses of a cluster to join',
  data: 'the data directory; default: ./data/ID',
  listen: 'the address, or port on 127.0.0.1, for other nodes and clients; default: the address in --bootstrap',
  advertise: 'the address at which other nodes reach this one, if it differs from --listen',
  http: 'the address, or port on 127.0.0.1, of the status page, /metrics, /live and /ready; default: none',
  restore: 'a backup file with which the new cluster starts; one initial member needs it',
  groups: 'the number of Raft groups of a new cluster; default: 2',
  shards: 'the number of shards of a new cluster; default: 64',
  replicas: 'the replication factor of a new cluster; default: 3',
  name: 'the name of a new cluster; default: quorate',
  'election-timeout-ms': 'the election timeout of a new cluster; default: 1000',
  'heartbeat-interval-ms': 'the heartbeat interval of a new cluster; default: 100',
  'max-key-bytes': limit,
  'max-value-bytes': limit,
  'max-batch-operations': limit,
  'max-batch-bytes': limit,
  'max-page-entries': limit,
  'max-page-bytes': limit,
  'cache-bytes': "the size of LevelDB's cache",
  jobs: 'the MapReduce jobs whose tasks may run here, as NAME=FILE,…',
  workers: 'the number of processes for MapReduce tasks; default: 0, or with --jobs the number of processors',
  'task-heap': taskHeapHelp,
  'open-timeout-ms': 'how long to wait for a seed; default: 10000',
  'check-interval-ms': 'the pause between background checks of the replicas, or "off"; default: 24 hours',
  'rejoin-if-corrupt': 'set a corrupt data directory aside, and copy the data from the other nodes',
  'insecure-allow-remote': 'allow --listen beyond loopback without QUORATE_SECRET or certificates',
  'http-allow-remote': 'allow --http beyond loopback; the status page has no authentication',
} as const

export type ServeOption = keyof typeof serveOptions

export const serveFlags: readonly ServeOption[] = ['rejoin-if-corrupt', 'insecure-allow-remote', 'http-allow-remote']
