/**
 * A load generator process. It is either a client of one of the systems, or a quorate node that can also generate load
 * in-process. Its commands are `preload`, `fill` (a number of bytes), `measure` (one cell), `first-calls`, `memory`,
 * those of YCSB and the bank and, for a quorate node, `status` and those of its application (busy/application.ts).
 */

import * as quorate from 'quorate'
import * as queue from 'quorate/queue'
import * as transport from 'quorate/transport/tcp'
import { childArgument, type Handlers, serve } from '../scripts/child.js'
import type { EngineTuning } from '../src/engine/tuning.js'
import type { Node } from '../src/node/node.js'
import { BankClient, type BankStore } from './bank/client.js'
import { applicationHandlers } from './busy/application.js'
import { contentionHandlers } from './contention/client.js'
import { indexHandlers } from './indexes/client.js'
import { type CellOptions, type CellTimes, fill, measure, measureFirst, type Operations, preload } from './load.js'
import { memoryStatus } from './memory.js'
import { EtcdConnection } from './peers/etcd-client.js'
import { openEtcd3 } from './peers/etcd3-client.js'
import { RedisConnection } from './peers/redis-client.js'
import { openRedlock } from './peers/redlock-client.js'
import { bullQueues, queueHandlers, quorateQueues } from './queue/client.js'
import { etcdReports, loadReports, measureReportRound, quorateReports, type ReportStore } from './reports/client.js'
import { type Entry, type WorkloadName, YcsbClient, type YcsbStore } from './ycsb/client.js'

export type LoadProcessArgument =
  | { readonly system: 'etcd'; readonly address: string }
  | { readonly system: 'etcd3'; readonly address: string }
  | { readonly system: 'redis'; readonly address: string }
  | {
      readonly system: 'quorate-client'
      readonly build?: string | undefined
      readonly seeds: readonly string[]
      readonly secret?: string
      readonly requestTimeoutMs?: number
    }
  | {
      readonly system: 'quorate-node'
      readonly build?: string | undefined
      readonly id: string
      readonly location: string
      readonly nodes: readonly { readonly id: string; readonly address: string }[]
      readonly groups?: number | undefined
      readonly secret?: string
      readonly tuning?: Partial<EngineTuning>
      /** Whether the node runs on a worker thread. Default true. */
      readonly thread?: boolean
    }

/** The result of the `status` command of a quorate node. */
export interface LoadProcessStatus {
  /** The cluster's groups that have shards. */
  readonly groups: number
  readonly groupsLed: number
  /** Whether the node runs on a worker thread. */
  readonly thread: boolean
  /** The sum of the terms of all groups. Every election increases it. */
  readonly terms: number
  readonly logWrites: number
  /** The applied index of the first data group. */
  readonly appliedIndex: number
  /** The sum of the applied indexes of all groups. */
  readonly appliedEntries: number
  readonly processId: number
  /** The bytes of a snapshot received so far, or null if no transfer is in progress. */
  readonly receivedBytes: number | null
  /** CPU time of the process since its start. */
  readonly cpuMs: number
}

const argument = childArgument<LoadProcessArgument>()
const current = { ...quorate, ...queue, ...transport }
const { openNode, tcp, Queue }: typeof current =
  'build' in argument && argument.build !== undefined ? await import(argument.build) : current

function openQuorate(options: Exclude<LoadProcessArgument, { address: string }>): Promise<Node> {
  const security = options.secret === undefined ? {} : { secret: options.secret }
  if (options.system === 'quorate-client') {
    const { seeds, requestTimeoutMs } = options
    const timeout = requestTimeoutMs === undefined ? {} : { requestTimeoutMs }
    return openNode({ role: 'client', transport: tcp(security), seeds, ...timeout })
  }
  const { id, location, nodes, groups, tuning = {}, thread = true } = options
  const listen = nodes.find((node) => node.id === id)!.address
  return openNode({
    id,
    location,
    tuning,
    thread,
    // The daily check would otherwise start ten minutes into a long run.
    checkIntervalMs: Number.POSITIVE_INFINITY,
    transport: tcp({ listen, ...security }),
    bootstrap: { nodes, groups, shards: Math.max(64, groups ?? 0) },
  })
}

function serveOperations(operations: Operations, close: () => Promise<void>, more: Handlers = {}): void {
  serve(
    {
      preload: (keys?: number) => preload(operations, keys),
      fill: (bytes: number) => fill(operations, bytes),
      measure: (cell: CellOptions) => measure(operations, cell),
      'first-calls': (operation: 'put' | 'get') => measureFirst(operations, operation),
      memory: memoryStatus,
      ...more,
    },
    close,
  )
}

function ycsbHandlers(store: YcsbStore): Handlers {
  let client: YcsbClient
  return {
    'ycsb-load': ({ records, callers }: { records: number; callers: number }) => {
      client = new YcsbClient(store, records)
      return client.load(callers)
    },
    'ycsb-load-part': ({ records, callers, parts }: { records: number; callers: number; parts: number }) => {
      client ??= new YcsbClient(store, records)
      return client.load(callers, Math.ceil(records / parts))
    },
    'ycsb-measure': ({ workload, times }: { workload: WorkloadName; times: CellTimes }) =>
      client.measure(workload, times),
  }
}

function bankHandlers(store: BankStore): Handlers {
  let client: BankClient
  return {
    'bank-open': (accounts: number) => {
      client = new BankClient(store, accounts)
      return client.open()
    },
    'bank-measure': (times: CellTimes) => client.measure(times),
    'bank-verify': () => client.verify(),
  }
}

function reportHandlers(store: ReportStore): Handlers {
  return {
    'reports-load': () => loadReports(store),
    'reports-measure': (times: CellTimes & { round: number }) => measureReportRound(store, times),
  }
}

if (argument.system === 'etcd') {
  const connection = await EtcdConnection.open(argument.address)
  serveOperations(connection, async () => connection.close(), {
    ...ycsbHandlers(connection),
    ...bankHandlers(connection),
    ...reportHandlers(etcdReports(connection)),
  })
} else if (argument.system === 'etcd3') {
  const client = openEtcd3(argument.address)
  serveOperations(client, async () => client.close())
} else if (argument.system === 'redis') {
  const connection = await RedisConnection.open(argument.address)
  // After a restart, Redis rejects all commands while it replays its log.
  await connection.get(Buffer.from('ready'))
  const redlock = openRedlock(argument.address)
  const close = async () => {
    connection.close()
    redlock.close()
  }
  serveOperations(Object.assign(connection, { lock: redlock.lock }), close, queueHandlers(bullQueues(argument.address)))
} else {
  const node = await openQuorate(argument)
  const { kv } = node
  const operations: Operations = {
    put: (key, value) => kv.put(key, value),
    get: async (key) => (await kv.get(key))?.value,
    scan: async (gte, limit) => {
      let entries = 0
      for await (const _ of kv.scan({ gte, limit })) entries++
      return entries
    },
    lock: async (name) => (await node.locks.acquire(Buffer.from(name).toString())).release(),
  }
  serveOperations(operations, () => node.close(), {
    ...ycsbHandlers({
      // etcd's client has no deadline either, so a stall shows in the latencies and does not abort the run.
      put: (key, value) => kv.put(key, value, { timeoutMs: 60_000 }),
      get: operations.get,
      range: async (gte, lt, limit) => {
        const entries: Entry[] = []
        for await (const entry of kv.scan({ gte, lt, limit })) entries.push(entry)
        return entries
      },
    }),
    ...reportHandlers(quorateReports(kv)),
    ...indexHandlers(kv),
    ...contentionHandlers(node),
    ...bankHandlers({
      ...operations,
      updateBoth: async (keys, change) => {
        let attempts = 0
        await kv.transaction(async (tx) => {
          attempts++
          const values = change((await tx.getMany(keys)).map((entry) => entry!.value))
          for (const [at, key] of keys.entries()) tx.put(key, values[at]!)
        })
        return attempts
      },
    }),
    ...queueHandlers(quorateQueues(kv, Queue)),
    ...(argument.system === 'quorate-node' ? applicationHandlers(argument.location) : {}),
    status: (): LoadProcessStatus => {
      const { user, system } = process.cpuUsage()
      const { groups: all, logWrites, thread = false } = node.status()
      // The meta group carries no load, and by default neither does the second data group.
      const empty = node.cluster.groups().flatMap(({ group, shards }) => (shards === 0 ? [group] : []))
      const groups = all.filter(({ group }) => group > 0 && !empty.includes(group))
      const { appliedIndex, receiving } = groups[0] ?? { appliedIndex: 0, receiving: null }
      const groupsLed = groups.filter(({ role }) => role === 'leader').length
      return {
        groups: node.cluster.groups().length - empty.length,
        groupsLed,
        thread,
        terms: all.reduce((sum, { term }) => sum + term, 0),
        logWrites,
        appliedIndex,
        appliedEntries: all.reduce((sum, group) => sum + group.appliedIndex, 0),
        processId: process.pid,
        receivedBytes: receiving?.bytes ?? null,
        cpuMs: (user + system) / 1000,
      }
    },
  })
}
