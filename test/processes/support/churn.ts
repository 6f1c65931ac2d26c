/**
 * Membership churn: makes nodes leave and join a cluster of real processes, as operators and SIGTERM handlers do.
 *
 * Invariants:
 * 1. A joining or leaving node is reserved, so concurrent faults affect only other nodes.
 * 2. During another fault at least three nodes stay, so that one of them can fail.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { freeAddresses } from '../../../scripts/workspace.js'
import { until } from '../../support/conditions.js'
import { type NodeProcess, StartFailedError } from '../../support/node-process.js'
import type { FaultContext } from './fault.js'
import { addressOf } from './process-cluster.js'

export const minNodes = 3
export const maxNodes = 5
/**
 * A leaving node may first wait for a quorum that another fault has taken down, and then stay for 30 seconds while its
 * groups need it.
 */
const leaveTimeoutMs = 90_000
/** Long enough for a node to start, appear in the cluster map and receive its first replicas. */
const maxUptimeMs = 1500
/** The error codes of a node that has not reached the cluster yet. */
const retryCodes: readonly (string | null)[] = ['UNAVAILABLE', 'TIMEOUT']

/** Makes a node remove itself and close, and then deletes its data directory. */
export async function leave({ cluster }: Pick<FaultContext, 'cluster'>, node: NodeProcess): Promise<void> {
  cluster.reserve(node)
  const leaving = node.leave()
  let isDone = false
  const end = () => {
    isDone = true
  }
  leaving.then(end, end)
  await until(
    () => isDone,
    async () => `${node.id} has left:\n${await cluster.describe()}`,
    leaveTimeoutMs,
  )
  const code = await leaving
  if (code !== 0) throw new Error(`${node.id} left with exit code ${code}`)
  await cluster.vacate(node)
}

/**
 * Joins a new node with an empty data directory. It randomly keeps or changes the id and the address of the machine's
 * previous node. It is killed `deaths` times while joining, and each time restarts from what its directory holds.
 */
export async function join(
  { cluster, random }: Pick<FaultContext, 'cluster' | 'random'>,
  machine: NodeProcess,
  kills = 0,
): Promise<void> {
  const seeds = random.shuffle(cluster.addresses)
  const isRenamed = random.chance(0.5)
  const moves = random.chance(0.5)
  cluster.reserve(machine)
  const { bootstrap: _, ...options } = machine.options
  const id = isRenamed ? nextId(machine.id) : machine.id
  machine.options = { ...options, id }
  if (moves) await move(machine)
  await cluster.proxy?.addNode({ id, target: machine.options.listen, address: addressOf(machine) })
  // A node's seeds may include its own address, as when all nodes share one list.
  machine.options = { ...machine.options, seeds: [addressOf(machine), ...seeds] }
  for (let left = kills; left > 0; left--) {
    const starting = machine.start().catch((reason: unknown) => reason)
    await sleep(random.integer(0, maxUptimeMs))
    await machine.kill()
    const error = await starting
    if (error instanceof StartFailedError && !retryCodes.includes(error.code)) throw error
  }
  await until(async () => {
    const error = await machine.start().catch((reason: unknown) => reason)
    if (error !== undefined && !(error instanceof StartFailedError && retryCodes.includes(error.code))) throw error
    return error === undefined
  }, `${id} finds the cluster`)
  cluster.admit(machine)
}

/** Returns the next id in the sequence `n2`, `n2.1`, `n2.2`, … */
function nextId(id: string): string {
  const [name, count = '0'] = id.split('.')
  return `${name}.${Number(count) + 1}`
}

/** Assigns new addresses for the machine's next start. */
export async function move(machine: NodeProcess): Promise<void> {
  const [listen, advertise] = (await freeAddresses(2)) as [string, string]
  const isProxied = machine.options.advertise !== machine.options.listen
  machine.options = { ...machine.options, listen, advertise: isProxied ? advertise : listen }
}

/**
 * Makes one node join or leave in the background, sparing the machines that are reserved for disk faults. Returns a
 * description and a promise of completion, or null if no machine qualifies.
 */
export function startChurn(
  context: Pick<FaultContext, 'cluster' | 'random'>,
): { readonly name: string; readonly done: Promise<void> } | null {
  const { cluster, random } = context
  const isOrdinary = (machine: NodeProcess) => machine !== cluster.onSmallDisk && machine !== cluster.withSyncFaults
  const mayLeave = cluster.nodes.length > minNodes ? cluster.nodes.filter(isOrdinary) : []
  const mayJoin = cluster.spares.filter(isOrdinary)
  const leaves = mayLeave.length > 0 && (mayJoin.length === 0 || random.chance(0.5))
  if (leaves) return { name: 'one leaves', done: leave(context, random.pick(mayLeave)) }
  return mayJoin.length > 0 ? { name: 'one joins', done: join(context, random.pick(mayJoin)) } : null
}

/**
 * Ensures that this machine runs a node with a replica of every group. A node without replicas writes nothing, and
 * would never notice a disk fault.
 */
export async function ensureHoldsAllGroups(
  context: Pick<FaultContext, 'cluster' | 'random'>,
  machine: NodeProcess,
): Promise<void> {
  const { cluster, random } = context
  if (cluster.spares.includes(machine)) await join(context, machine)
  const holdsAll = async () => (await machine.status()).groups.length === (cluster.groups ?? 2) + 1
  await cluster.waitUntilHealthy()
  while (cluster.nodes.length > minNodes && !(await holdsAll())) {
    await leave(context, random.pick(cluster.nodes.filter((node) => node !== machine)))
    await cluster.waitUntilHealthy()
  }
}
