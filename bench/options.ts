/** The options of `npm run bench`. */
import { parseArgs } from 'node:util'
import { lastRelease, releaseCommits } from '../test/support/released-build.js'
import type { OperationName } from './load.js'

export const peerNames = ['etcd', 'etcd3', 'redis'] as const
export type Peer = (typeof peerNames)[number]

export const growthNames = [
  'keys',
  'cold',
  'queue',
  'expiring',
  'files',
  'watches',
  'clients',
  'puts',
  'groups',
  'values',
] as const
export type GrowthName = (typeof growthNames)[number]

const dropNames = ['silent', 'inbound', 'outbound', 'client', 'member'] as const
const slownessNames = ['none', 'delay', 'loss', 'delay-loss', 'thin-client', 'thin-members', 'overload'] as const
const faultNames = [...dropNames, ...slownessNames]
export type FaultName = (typeof faultNames)[number]

export const busyParts = ['work', 'delay', 'embedded', 'memory'] as const
export type BusyPart = (typeof busyParts)[number]

export interface BenchOptions {
  readonly seconds: number
  readonly warmUpSeconds: number
  /** The duration of the warm-up load on each system before the first cell. */
  readonly settleSeconds: number
  readonly callers: readonly number[]
  readonly operations: readonly OperationName[]
  readonly rounds: number
  /** Undefined selects the default of a cluster. */
  readonly groups: number | undefined
  /** The other systems whose cells alternate with quorate's. */
  readonly peers: readonly Peer[]
  /** The peers that are earlier commits of quorate. */
  readonly commits: readonly string[]
  /** Run all main workloads beside `commits` instead. */
  readonly compare: boolean
  /** Measure one lock with these numbers of callers instead. */
  readonly waiters: readonly number[] | undefined
  /** Adds a second quorate cluster whose connections are encrypted with a secret. */
  readonly secured: boolean
  readonly json: boolean
  /** Selects YCSB's core workloads and scans of ten records on `records` records, in turn with etcd. */
  readonly ycsb: boolean
  readonly records: number
  /** Selects transfers between accounts, in turn with etcd. */
  readonly bank: boolean
  /** Selects calls on one hot key and on ranges, or ten times the load that a cluster can serve. */
  readonly contention: boolean
  readonly overload: boolean
  /** Selects the calls of a view with indexes, in turn with those of a plain view. */
  readonly indexes: boolean
  /** Selects the processor time of semaphores, locks and indexes against simpler calls, in turn with `commits`. */
  readonly cpu: boolean
  /** Selects reads at one point in time, in turn with etcd. */
  readonly reports: boolean
  /** Selects empty jobs of a queue, in turn with BullMQ. */
  readonly queue: boolean
  /** Selects these network faults between separate hosts, in turn with etcd. */
  readonly faults: readonly FaultName[] | undefined
  /** Runs YCSB, the bank, the queue or the faults without the peer. */
  readonly alone: boolean
  /** Selects these parts of the comparison of nodes on worker threads with nodes in the calling thread. */
  readonly busy: readonly BusyPart[] | undefined
  /** Selects the soak benchmark, which samples memory under sustained load on `keys` keys. */
  readonly soakMinutes: number | undefined
  readonly keys: number
  /** The number of delayed jobs in one of the queues of `--queue`. */
  readonly delayedJobs: number | undefined
  /** Selects the benchmark of the CPU cost of this many idle groups. */
  readonly idleGroups: number | undefined
  /** Selects the benchmark of write stalls during this many leadership transfers. */
  readonly transfers: number | undefined
  /** Selects the benchmark of scans with and without concurrent puts. */
  readonly scans: boolean
  /** Selects the benchmark of how latency scales with the workload, for these scenarios. */
  readonly growth: readonly GrowthName[] | undefined
  /** Selects the benchmark of write latency while a shard of this many MiB moves. */
  readonly movesMegabytes: number | undefined
  /** Selects questions about this many MB of CSV, in turn with Miller and DuckDB. */
  readonly tablesMegabytes: number | undefined
  /** Selects the comparison of this many nodes with three. */
  readonly nodes: number | undefined
  /** Selects the count of messages, bytes and log syncs in simulated clusters of these sizes. */
  readonly costNodes: readonly number[] | undefined
  /** Selects the benchmark of latency with these round trip times between the nodes. */
  readonly roundTripsMs: readonly number[] | undefined
  /** Selects the benchmark of checkpoints of a database of this many gigabytes. */
  readonly checkpointGigabytes: number | undefined
  /** Selects the benchmark of puts while a snapshot of this many MiB streams to a follower. */
  readonly snapshotMegabytes: number | undefined
}

export const usage = `npm run bench -- [options]

Measures throughput and latency. A cell is one system, one operation and one number of callers.
With one caller and puts, it also times the first 2,000 puts and gets of a new process, on warm servers and new ones.
  --seconds N       measured duration of each cell (default 5)
  --warm-up N       unmeasured seconds before each cell (default 1)
  --settle N        unmeasured seconds of load from each client before the first cell (default 20)
  --callers LIST    concurrent callers (default 1,16,64,256)
  --ops LIST        put, get, lock (acquires and releases an uncontended lock) (default put,get)
  --rounds N        runs per system; the table shows medians (default 1, or 3 with --peer or --secured)
  --groups N        Raft groups of the quorate cluster (default: that of openNode)
  --peer LIST       systems to alternate with, which must be installed: etcd (three members),
                    etcd3 (etcd through the npm package etcd3), redis (one server, appendfsync always),
                    or the hash of an earlier commit, from 0.2.0 on, which is built once
  --secured         alternate with a second quorate cluster whose connections are encrypted with a secret
  --json            print the results and the versions as JSON on the last line

Each of these runs a different benchmark instead:
  --ycsb            YCSB's load phase and workloads A to F, and scans of ten records, in turn with etcd
                    (uses --groups, and by default --callers 64 --rounds 3 --seconds 2 --warm-up 0.5)
  --compare         puts, gets, locks, transfers, jobs and YCSB, in turn with the commits in --peer or else the last
                    release; fails if a row is slower (by default --rounds 48 --seconds 0.25 --warm-up 0.05)
  --records N       records of 1,000 bytes for --ycsb, --compare and --busy (default 300,000)
  --bank            transfers between two of 100,000 accounts, and of 10, in turn with etcd
  --contention      transactions and updates on one key, from one process and from three, and on ranges
  --waiters LIST    hand-overs of one lock among this many callers (16,1000), in one process and in three; uses --peer,
                    where redis stands for Redlock, which needs redlock and ioredis in NODE_PATH
  --indexes         lookups, puts, builds and deletions with two indexes, beside the same without indexes
  --cpu             CPU time of a semaphore, a lock, and an index's count, scan and put, each against a simpler call;
                    --peer may list commits (by default --rounds 3 --seconds 1 --settle 3)
  --overload        puts, transactions and locks at ten times the rate that three throttled nodes can serve
  --queue           empty jobs, in turn with BullMQ, which needs redis-server, and bullmq and ioredis in NODE_PATH
  --delayed N       with --queue, also measure a queue that holds N delayed jobs with 10,000 priorities
  --reports         the costs of kv.snapshot(), in turn with etcd's reads at a revision
  --faults LIST     network faults between five hosts, in turn with etcd; needs root, iproute2, nftables and a C compiler:
                    all, or some of ${dropNames.join()} (recovery; uses --rounds, by default 3)
                    and ${slownessNames.join()} (elections, throughput and traffic)
  --alone           --ycsb, --bank, --reports, --queue or --faults without the peer
  --busy            nodes on worker threads, in turn with nodes in the calling thread (uses --seconds, --warm-up,
                    --settle, --rounds, --groups, and --records, which also limits the keys and accounts)
  --parts LIST      parts of --busy (default all): work (puts while the applications are busy), delay (the applications'
                    event loop delay under each workload), embedded (callers inside a node), memory (of an idle node)
  --tables MB       CPU time of count-by and aggregate over MB megabytes of CSV, in turn with Miller and DuckDB;
                    needs mlr, duckdb and python3 on the PATH (uses --rounds, by default 3)
  --idle-groups N   CPU use of three nodes with N idle groups
  --transfers N     write stalls during N leadership transfers
  --snapshot MB     put latency with and without a snapshot of MB MiB streaming to a follower
  --scans           latency of 100-entry scans with and without concurrent puts (uses --callers, --rounds, --seconds)
  --moves MB        write latency while a shard of MB MiB moves back and forth (uses --callers, --rounds)
  --nodes N         N nodes compared with three (uses --callers, --rounds, --seconds)
  --cost LIST       messages, bytes and log syncs per operation, counted in simulated clusters of these sizes (3,6,30)
  --latency LIST    latency of single calls on three nodes, with these round trip times in ms between them (2,40)
  --copies GB       the cost of a checkpoint of a database of GB gigabytes
  --growth LIST     latency at 10 and 100 times the typical size: all, or some of ${growthNames.join(',')}
  --soak MINUTES    memory use of the nodes under alternating puts and gets
  --keys N          keys for --soak (default 1,000,000)
`

function numberOption(name: string, text: string, min: number): number {
  const value = Number(text)
  if (!Number.isFinite(value) || value < min)
    throw new Error(`Expected --${name} to be a number of at least ${min}, got ${JSON.stringify(text)}`)
  return value
}

function integerOption(name: string, text: string): number {
  const value = numberOption(name, text, 1)
  if (!Number.isInteger(value)) throw new Error(`Expected --${name} to be an integer, got ${JSON.stringify(text)}`)
  return value
}

function allOrSome<Name>(option: string, text: string | undefined, names: readonly Name[]): Name[] | undefined {
  return (text === 'all' ? names.join() : text)?.split(',').map((name) => {
    const known = names.find((one) => one === name)
    if (known === undefined)
      throw new Error(`Expected --${option} to be all, or some of ${names.join()}, got ${JSON.stringify(name)}`)
    return known
  })
}

/** Parses the command line. Throws an Error that names the option if one is invalid. */
export function parseOptions(args: readonly string[]): BenchOptions {
  const text = { type: 'string' } as const
  const { values } = parseArgs({
    args: [...args],
    options: {
      seconds: text,
      'warm-up': text,
      callers: text,
      ops: text,
      rounds: text,
      groups: text,
      peer: text,
      'idle-groups': text,
      delayed: text,
      snapshot: text,
      settle: text,
      soak: text,
      keys: text,
      transfers: text,
      copies: text,
      moves: text,
      nodes: text,
      cost: text,
      latency: text,
      growth: text,
      faults: text,
      tables: text,
      records: text,
      parts: text,
      waiters: text,
      compare: { type: 'boolean' },
      busy: { type: 'boolean' },
      ycsb: { type: 'boolean' },
      bank: { type: 'boolean' },
      contention: { type: 'boolean' },
      indexes: { type: 'boolean' },
      cpu: { type: 'boolean' },
      overload: { type: 'boolean' },
      reports: { type: 'boolean' },
      queue: { type: 'boolean' },
      alone: { type: 'boolean' },
      scans: { type: 'boolean' },
      secured: { type: 'boolean' },
      json: { type: 'boolean' },
    },
  })
  const compare = values.compare ?? false
  const cpu = values.cpu ?? false
  const named = values.peer?.split(',') ?? (compare ? [releaseCommits[lastRelease]] : [])
  const commits = named.filter((name) => /^[0-9a-f]{7,40}$/.test(name))
  if ((compare || cpu) && commits.length < named.length)
    throw new Error('With --compare and --cpu, --peer may list only commits')
  const peers = named
    .filter((name) => !commits.includes(name))
    .map((name): Peer => {
      const peer = peerNames.find((known) => known === name)
      if (peer === undefined)
        throw new Error(
          `Expected --peer to list ${peerNames.join(', ')} or hashes of commits, got ${JSON.stringify(name)}`,
        )
      return peer
    })
  // The callers of the benchmark's own client share a lease, so etcd would take them for one owner.
  if (values.waiters !== undefined && peers.includes('etcd')) throw new Error('With --waiters, use etcd3 for etcd')
  const operations = (values.ops ?? 'put,get').split(',').map((name): OperationName => {
    if (name !== 'put' && name !== 'get' && name !== 'lock')
      throw new Error(`Expected --ops to list put, get and lock, got ${JSON.stringify(name)}`)
    return name
  })
  const growth = allOrSome('growth', values.growth, growthNames)
  const faults = allOrSome('faults', values.faults, faultNames)
  const ycsb = values.ycsb ?? false
  const bank = values.bank ?? false
  const reports = values.reports ?? false
  const queue = values.queue ?? false
  const busy = values.busy ?? false
  const parts = (values.parts?.split(',') ?? busyParts).map((name) => {
    const known = busyParts.find((one) => one === name)
    if (known === undefined)
      throw new Error(`Expected --parts to list some of ${busyParts.join()}, got ${JSON.stringify(name)}`)
    return known
  })
  if (values.parts !== undefined && !busy) throw new Error('--parts applies only to --busy')
  if (values.records !== undefined && !ycsb && !busy && !compare)
    throw new Error('--records applies only to --ycsb, --compare and --busy')
  // A scan of 100 entries needs more keys than that.
  if (values.records !== undefined && busy) numberOption('records', values.records, 1000)
  if (values.alone !== undefined && !ycsb && !bank && !reports && !queue && !faults)
    throw new Error('--alone applies only to --ycsb, --bank, --reports, --queue and --faults')
  if (named.length > 0 && (ycsb || bank || reports || queue || faults))
    throw new Error('This benchmark has its own peer, and takes no --peer. For earlier commits, use --compare.')
  const hasPeer =
    named.length > 0 ||
    values.secured ||
    ycsb ||
    bank ||
    cpu ||
    values.indexes ||
    values.contention ||
    reports ||
    queue ||
    faults ||
    values.tables !== undefined
  return {
    ycsb,
    bank,
    contention: values.contention ?? false,
    indexes: values.indexes ?? false,
    cpu,
    overload: values.overload ?? false,
    reports,
    queue,
    busy: busy ? parts : undefined,
    alone: values.alone ?? false,
    records: integerOption('records', values.records ?? '300000'),
    seconds: numberOption('seconds', values.seconds ?? (compare ? '0.25' : cpu ? '1' : ycsb ? '2' : '5'), 0.1),
    warmUpSeconds: numberOption('warm-up', values['warm-up'] ?? (compare ? '0.05' : ycsb ? '0.5' : '1'), 0),
    settleSeconds: numberOption('settle', values.settle ?? (cpu ? '3' : '20'), 0.1),
    callers: (values.callers ?? (ycsb || bank || reports || queue ? '64' : '1,16,64,256'))
      .split(',')
      .map((count) => integerOption('callers', count)),
    operations,
    rounds: integerOption('rounds', values.rounds ?? (compare ? '48' : hasPeer ? '3' : '1')),
    groups: values.groups === undefined ? undefined : integerOption('groups', values.groups),
    peers,
    commits,
    compare,
    waiters: values.waiters?.split(',').map((count) => integerOption('waiters', count)),
    secured: values.secured ?? false,
    json: values.json ?? false,
    scans: values.scans ?? false,
    growth,
    faults,
    movesMegabytes: values.moves === undefined ? undefined : integerOption('moves', values.moves),
    tablesMegabytes: values.tables === undefined ? undefined : numberOption('tables', values.tables, 0.1),
    nodes: values.nodes === undefined ? undefined : integerOption('nodes', values.nodes),
    costNodes: values.cost?.split(',').map((count) => integerOption('cost', count)),
    roundTripsMs: values.latency?.split(',').map((ms) => numberOption('latency', ms, 0)),
    checkpointGigabytes: values.copies === undefined ? undefined : numberOption('copies', values.copies, 0.01),
    soakMinutes: values.soak === undefined ? undefined : numberOption('soak', values.soak, 0.1),
    keys: integerOption('keys', values.keys ?? '1000000'),
    transfers: values.transfers === undefined ? undefined : integerOption('transfers', values.transfers),
    snapshotMegabytes: values.snapshot === undefined ? undefined : integerOption('snapshot', values.snapshot),
    delayedJobs: values.delayed === undefined ? undefined : integerOption('delayed', values.delayed),
    idleGroups: values['idle-groups'] === undefined ? undefined : integerOption('idle-groups', values['idle-groups']),
  }
}
