/**
 * The systems under test. Each starts its server processes on loopback, with separate data directories and fsync
 * enabled, and its load generator processes.
 *
 * 1. Servers run with their default settings, except that etcd's database may grow beyond 2 GB.
 * 2. `stop` stops every process.
 */
import { mkdir, readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { type ChildHandle, freeAddresses, type Workspace } from '../scripts/workspace.js'
import type { LoadProcessArgument, LoadProcessStatus } from './load-process.js'

/** A load generator process and the name of its rows in the table. */
export interface LoadSource {
  readonly system: string
  readonly process: ChildHandle
  /** Starts a further client process like this one. Absent for callers in a node. */
  readonly argument?: LoadProcessArgument
}

export interface System {
  readonly name: string
  /** Starts the servers and their load processes, and resolves when they serve. */
  start(): Promise<readonly LoadSource[]>
  /** Log writes (fsyncs) of all servers since their start, or undefined if the system does not report them. */
  logWrites(): Promise<number | undefined>
  stop(): Promise<void>
}

/** A system of three replicas. */
export interface ReplicatedSystem extends System {
  processIds(): Promise<number[]>
  /**
   * Stops one server cleanly and starts it again. Resolves to the milliseconds from the start of the new process until
   * it has applied everything that it had before.
   */
  reopen(): Promise<number>
}

export interface QuorateSystem extends ReplicatedSystem {
  /** The processes of the nodes, in the same order as their statuses. */
  members(): readonly ChildHandle[]
  statuses(): Promise<LoadProcessStatus[]>
}

export interface QuorateOptions {
  /** It must be unique in the workspace. Default: `quorate`. */
  readonly name?: string
  /** The result of `buildCommit`. Default: the current code. */
  readonly build?: string
  /** Encrypts all traffic. */
  readonly secret?: string
  /** Whether the nodes run on worker threads. Default true. */
  readonly thread?: boolean
  /** The timeout of the client process. */
  readonly requestTimeoutMs?: number
}

const loadProcess = new URL('./load-process.js', import.meta.url)
const reopenDeadlineMs = 600_000
export const memberNames = ['a', 'b', 'c'] as const

export function forkLoad(workspace: Workspace, name: string, argument: LoadProcessArgument): Promise<ChildHandle> {
  return workspace.fork(name, loadProcess, { argument })
}

/**
 * Polls every 20 ms until `poll` returns a result. The servers are separate processes, so there is no event to await.
 */
export async function until<Result>(
  what: string,
  poll: () => Promise<Result | undefined>,
  deadlineMs = 30_000,
): Promise<Result> {
  let failure: unknown
  for (const endMs = performance.now() + deadlineMs; performance.now() < endMs; await sleep(20)) {
    try {
      const result = await poll()
      if (result !== undefined) return result
    } catch (error) {
      failure = error
    }
  }
  throw new Error(`Timed out after ${deadlineMs} ms waiting for ${what}`, { cause: failure })
}

/** Waits until every group with shards has a leader, and returns how many of them each member leads. */
export function untilElected(members: readonly ChildHandle[]): Promise<number[]> {
  return until('an election in every group', async () => {
    const statuses = await Promise.all(members.map((member) => member.call<LoadProcessStatus>('status')))
    const led = statuses.map(({ groupsLed }) => groupsLed)
    const total = led.reduce((sum, count) => sum + count)
    return total > 0 && total === statuses[0]!.groups ? led : undefined
  })
}

/**
 * Three quorate nodes with two load sources: a separate client process, and callers inside the node that leads the
 * fewest groups.
 */
export async function quorateSystem(
  workspace: Workspace,
  groups: number | undefined,
  options: QuorateOptions = {},
): Promise<QuorateSystem> {
  const { name = 'quorate', build, secret, thread = true, requestTimeoutMs } = options
  const timeout = requestTimeoutMs === undefined ? {} : { requestTimeoutMs }
  const security = secret === undefined ? {} : { secret }
  const addresses = await freeAddresses(memberNames.length)
  const nodes = memberNames.map((id, position) => ({ id, address: addresses[position]! }))
  let members: ChildHandle[] = []
  let client: ChildHandle | undefined
  const statuses = () => Promise.all(members.map((member) => member.call<LoadProcessStatus>('status')))
  const startMember = (id: string) => {
    const location = join(workspace.directory, `${name}-${id}`)
    return forkLoad(workspace, `${name}-${id}`, {
      system: 'quorate-node',
      build,
      id,
      location,
      nodes,
      groups,
      thread,
      ...security,
    })
  }
  return {
    name,
    members: () => members,
    statuses,
    async start() {
      members = await Promise.all(memberNames.map(startMember))
      const argument = { system: 'quorate-client', build, seeds: addresses, ...security, ...timeout } as const
      client = await forkLoad(workspace, `${name}-client`, argument)
      const led = await untilElected(members)
      return [
        { system: name, process: client, argument },
        // Ties go to the last node, because under load the leaders co-locate on the first of the tied nodes.
        { system: `${name}-embedded`, process: members[led.lastIndexOf(Math.min(...led))]! },
      ]
    },
    processIds: async () => (await statuses()).map(({ processId }) => processId),
    async reopen() {
      const before = await statuses()
      const led = before.map(({ groupsLed }) => groupsLed)
      const position = led.lastIndexOf(Math.min(...led))
      await members[position]!.stop()
      const startMs = performance.now()
      const member = await startMember(memberNames[position]!)
      members[position] = member
      const hasCaughtUp = async () =>
        (await member.call<LoadProcessStatus>('status')).appliedEntries >= before[position]!.appliedEntries || undefined
      await until('the reopened node to catch up', hasCaughtUp, reopenDeadlineMs)
      return performance.now() - startMs
    },
    async logWrites() {
      return (await statuses()).reduce((sum, { logWrites }) => sum + logWrites, 0)
    },
    async stop() {
      await client?.stop()
      await Promise.all(members.map((member) => member.stop()))
    },
  }
}

/**
 * Three etcd members, and a client process with one connection to the leader, where etcd is
 * fastest. The client is the benchmark's own or the npm package `etcd3`.
 */
export async function etcdSystem(
  workspace: Workspace,
  program: string,
  name: 'etcd' | 'etcd3' = 'etcd',
): Promise<ReplicatedSystem> {
  const addresses = await freeAddresses(2 * memberNames.length)
  const members = memberNames.map((name, position) => ({
    name,
    client: addresses[position]!,
    peer: addresses[position + memberNames.length]!,
  }))
  const cluster = members.map(({ name, peer }) => `${name}=http://${peer}`).join(',')
  let running: { stop(): Promise<void> }[] = []
  let client: ChildHandle | undefined
  const pidFile = (member: string) => join(workspace.directory, `${name}-${member}.pid`)
  const startMember = ({ name: member, client, peer }: (typeof members)[number]) =>
    workspace.spawn(`${name}-${member}`, '/bin/sh', [
      ...['-c', 'echo $$ > "$0"; exec "$@"', pidFile(member), program],
      ...['--name', member, '--data-dir', join(workspace.directory, `${name}-${member}`)],
      ...['--listen-client-urls', `http://${client}`, '--advertise-client-urls', `http://${client}`],
      ...['--listen-peer-urls', `http://${peer}`, '--initial-advertise-peer-urls', `http://${peer}`],
      ...['--initial-cluster', cluster, '--quota-backend-bytes', String(64 * 2 ** 30)],
    ])
  return {
    name,
    async start() {
      running = members.map(startMember)
      const leader = await until('an election among the etcd members', async () => {
        for (const { client } of members) if (await isLeader(client)) return client
        return undefined
      })
      const argument = { system: name, address: leader }
      client = await forkLoad(workspace, `${name}-client`, argument)
      return [{ system: name, process: client, argument }]
    },
    processIds: () => Promise.all(members.map(async ({ name }) => Number(await readFile(pidFile(name), 'latin1')))),
    async reopen() {
      const position = (await isLeader(members[2]!.client)) ? 1 : 2
      const member = members[position]!
      await running[position]!.stop()
      const startMs = performance.now()
      running[position] = startMember(member)
      // A member responds to a linearizable read only when it has applied all committed entries.
      const hasCaughtUp = async () => {
        const request = { method: 'POST', body: JSON.stringify({ key: btoa('ready') }) }
        return (await fetch(`http://${member.client}/v3/kv/range`, request)).ok || undefined
      }
      await until('the reopened etcd member to catch up', hasCaughtUp, reopenDeadlineMs)
      return performance.now() - startMs
    },
    logWrites: async () => undefined,
    async stop() {
      await client?.stop()
      await Promise.all(running.map((member) => member.stop()))
    },
  }
}

/**
 * One Redis server that syncs every write to its log, and a client process. Nothing is replicated, so this shows what a
 * single durable server can do.
 */
export async function redisSystem(workspace: Workspace, program: string): Promise<System> {
  const [address] = await freeAddresses(1)
  const [host, port] = address!.split(':')
  let server: { stop(): Promise<void> } | undefined
  let client: ChildHandle | undefined
  return {
    name: 'redis',
    async start() {
      const directory = join(workspace.directory, 'redis')
      await mkdir(directory, { recursive: true })
      const settings = {
        bind: host!,
        port: port!,
        dir: directory,
        daemonize: 'no',
        save: '',
        appendonly: 'yes',
        appendfsync: 'always',
      }
      server = workspace.spawn(
        'redis',
        program,
        Object.entries(settings).flatMap(([name, value]) => [`--${name}`, value]),
      )
      const argument = { system: 'redis', address: address! } as const
      client = await until('a response from Redis', () => forkLoad(workspace, 'redis-client', argument))
      return [{ system: 'redis', process: client, argument }]
    },
    logWrites: async () => undefined,
    async stop() {
      await client?.stop()
      await server?.stop()
    },
  }
}

/** Asks the JSON gateway of an etcd member whether that member is the leader. */
async function isLeader(address: string): Promise<boolean> {
  const response = await fetch(`http://${address}/v3/maintenance/status`, {
    method: 'POST',
    body: '{}',
    signal: AbortSignal.timeout(1000),
  })
  const status = (await response.json()) as { header?: { member_id?: string }; leader?: string }
  return status.leader !== undefined && status.leader !== '0' && status.leader === status.header?.member_id
}
