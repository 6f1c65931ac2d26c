/**
 * One simulated machine: its disk, its address, and the successive incarnations of its process, each of which runs the
 * real `openNode`.
 *
 * Invariants:
 * 1. Only one incarnation runs at a time.
 * 2. An incarnation that has ended has no further effect, even if some of its code still runs.
 * 3. It is a violation if a node cannot be opened, stops serving or fails to close, unless its disk had a fault.
 * 4. A removed node that holds nothing that a group needs is not restarted, unless its disk is wiped.
 */
import { CorruptionError, RefusedError, UnavailableError } from '../../src/base/errors.js'
import type { Node } from '../../src/node/node.js'
import { loadForSimulation, openNode } from '../../src/node/open-node.js'
import type { Address } from '../../src/transport/transport.js'
import type { ViolationCode } from '../violation.js'
import type { DiskModel } from './disk/device.js'
import { type DatabaseFile, SimulatedDisk } from './disk/disk.js'
import type { SimulatedNetwork } from './network.js'
import { SimulatedProcess, type World } from './world.js'

// Loading takes real time, so it must not happen during a run.
await loadForSimulation()

export type NodeState = 'down' | 'opening' | 'up' | 'closing'

export interface NodeEnvironment {
  readonly world: World
  readonly network: SimulatedNetwork
  /** Returns the options for `openNode`, except for those that are specific to one incarnation. */
  options(node: SimulatedNode): Record<string, unknown>
  count(fault: string): void
  trace(node: string, event: string, detail?: string): void
  violation(invariant: ViolationCode, message: string): void
  /** Returns whether a log or a state on the node's disk was corrupted. */
  hasCorruptData(node: SimulatedNode): boolean
  onStored(node: SimulatedNode, note: unknown): void
}

export class SimulatedNode {
  readonly name: string
  readonly number: number
  readonly role: 'member' | 'client'
  /** True if the node is not an initial member, and joins only when the plan starts it. */
  readonly isSpare: boolean
  readonly disk: SimulatedDisk
  readonly #environment: NodeEnvironment
  readonly #clockRate: number
  process: SimulatedProcess | null = null
  node: Node | null = null
  state: NodeState = 'down'
  incarnation = 0
  /** Counts down at each disk or network operation. The node crashes when it reaches 0. */
  operationsLeft = Number.POSITIVE_INFINITY
  crashLosesPower = false
  /** Called when an incarnation ends by itself, because `operationsLeft` reached 0 or the node can no longer serve. */
  onEnded: () => void = () => {}
  /** True if opening failed temporarily, for example because the node could not reach a cluster to join. */
  needsRestart = false
  /** True if the node was removed from the cluster and its data directory is no longer usable. */
  isRetired = false
  /** If true, each incarnation has a different address. */
  changesAddress = false
  /** The address to which an operator has moved the node. */
  movedTo: Address | undefined
  /** If there are any, they replace the seeds of the plan. */
  seeds: readonly Address[] = []

  constructor(
    environment: NodeEnvironment,
    number: number,
    name: string,
    kind: 'initial' | 'spare' | 'client',
    diskModel: DiskModel,
    clockRate: number,
  ) {
    this.#environment = environment
    this.number = number
    this.name = name
    this.role = kind === 'client' ? 'client' : 'member'
    this.isSpare = kind === 'spare'
    this.#clockRate = clockRate
    this.disk = new SimulatedDisk(environment.world, name, diskModel, {
      onDurable: (note) => environment.onStored(this, note),
      onOperation: () => this.onOperation(),
      onOverlap: (location) => environment.violation('D4', `${location} is read during a write`),
      count: (fault) => environment.count(fault),
    })
  }

  get address(): Address {
    if (this.movedTo !== undefined) return this.movedTo
    return this.changesAddress && this.incarnation > 1 ? `sim-${this.name}@${this.incarnation}` : `sim-${this.name}`
  }

  get logLocation(): string {
    return `/simulated/${this.name}/log`
  }

  get stateDatabase(): DatabaseFile {
    return this.disk.file(`${this.location}/state`)
  }

  get location(): string {
    return `/simulated/${this.name}`
  }

  /** True if the node is not expected to run: it is a spare node that was never started, or it was removed. */
  get isAbsent(): boolean {
    return (this.isSpare && this.incarnation === 0) || this.isRetired
  }

  /** True if the node may be waiting for initial members that have a different bootstrap list, and needs a restart. */
  get isStuckInBootstrap(): boolean {
    return this.state === 'up' && this.incarnation === 1 && this.node?.status().state === 'founding'
  }

  /** True if the node appears from the outside to be serving. */
  get up(): boolean {
    return this.state === 'up' && !this.hasFailed
  }

  /** True if the whole node has stopped serving and must be restarted. The failure of a single group does not count. */
  get hasFailed(): boolean {
    return this.disk.failed && this.node?.status().failure !== null
  }

  onOperation(): void {
    if (--this.operationsLeft > 0 || this.process === null) return
    this.operationsLeft = Number.POSITIVE_INFINITY
    this.#environment.count('crashed-at-operation')
    this.crash(this.crashLosesPower)
    this.onEnded()
  }

  start(): void {
    if (this.state !== 'down' || this.isRetired) return
    this.needsRestart = false
    const { world, network, trace } = this.#environment
    const process = new SimulatedProcess(world, this.name, ++this.incarnation, this.#clockRate)
    this.process = process
    this.state = 'opening'
    trace(this.name, 'start', `life ${this.incarnation}`)
    process.complete(0, () => {
      const opening = openNode({
        ...this.#environment.options(this),
        ...(this.seeds.length > 0 && { seeds: this.seeds }),
        transport: network.transport(this.address, process),
        runtime: process,
        ...(this.role === 'member'
          ? { location: this.location, id: this.name, openDatabase: this.disk.opener(process), workers: 0 }
          : { role: 'client' }),
      } as Parameters<typeof openNode>[0])
      opening.then(
        (node) => {
          if (process.alive) this.#onOpen(node)
        },
        (error: unknown) => {
          if (process.alive) this.#onNotOpen(error)
        },
      )
    })
  }

  #onOpen(node: Node): void {
    this.#environment.trace(this.name, 'open')
    this.node = node
    this.state = 'up'
    node.on('failure', (error) => {
      if (this.node === node) this.#onFailure(error)
    })
    node.on('status', ({ group, role, term, leader }) =>
      this.#environment.trace(this.name, 'status', `group ${group} ${role} of term ${term}, leader ${leader}`),
    )
    node.on('refused', ({ kind, from, detail }) =>
      this.#environment.trace(this.name, 'refused', `${kind} ${from}: ${detail}`),
    )
    const { failure } = node.status()
    if (failure !== null) this.#onFailure(failure)
  }

  #onNotOpen(error: unknown): void {
    if (isRemoval(error)) {
      this.#environment.trace(this.name, 'retired')
      this.#environment.count('retired')
      this.isRetired = true
      return this.crash(false)
    }
    const excused =
      this.disk.failed ||
      this.role === 'client' ||
      error instanceof UnavailableError ||
      (error instanceof RefusedError && error.code === 'ID_IN_USE')
    this.#environment.trace(this.name, 'not-open', String(error))
    if (!excused) this.#environment.violation('D3', `${this.name} cannot be opened: ${describeError(error)}`)
    this.crash(false)
    this.needsRestart = true
  }

  #onFailure(error: unknown): void {
    this.#environment.trace(this.name, 'failure', String(error))
    // A removed node keeps running for as long as groups need it.
    if (isRemoval(error)) return
    // revert-trials.ts judges this suspicion.
    if (error instanceof CorruptionError && error.message.includes('directory is an old copy')) return
    // Only the corrupt replica stops. It recovers from the other replicas while the node keeps running.
    if (error instanceof CorruptionError && this.#environment.hasCorruptData(this)) return
    const code = error instanceof CorruptionError ? 'C6' : 'p9'
    if (!this.disk.failed) this.#environment.violation(code, `${this.name} stopped serving: ${describeError(error)}`)
    this.onEnded()
  }

  /** Kills the process. With `power`, the whole machine loses power. */
  crash(power: boolean): void {
    const { process } = this
    if (process === null) return
    this.#environment.trace(this.name, power ? 'power-loss' : 'kill')
    process.kill()
    this.#environment.network.crashed(this.address, power)
    this.disk.crash(power)
    this.process = null
    this.node = null
    this.state = 'down'
    this.operationsLeft = Number.POSITIVE_INFINITY
  }

  /** Shuts the node down gracefully. */
  close(): void {
    const { process, node } = this
    if (process === null || node === null || this.state !== 'up') return
    this.state = 'closing'
    this.#environment.trace(this.name, 'close')
    process.complete(0, () => {
      const excused = (): boolean => this.disk.failed || node.status().failure !== null
      const ended = (error?: unknown): void => {
        if (!process.alive) return
        if (error !== undefined && !excused())
          this.#environment.violation('D1', `${this.name} failed to close: ${describeError(error)}`)
        this.#environment.trace(this.name, 'closed')
        process.kill()
        this.process = null
        this.node = null
        this.state = 'down'
        this.disk.failed = false
      }
      node.close().then(() => ended(), ended)
    })
  }
}

function isRemoval(error: unknown): boolean {
  return error instanceof RefusedError && error.code === 'REMOVED'
}

/** Formats an error with its chain of causes. */
export function describeError(error: unknown): string {
  const parts: string[] = []
  for (
    let at: unknown = error;
    at !== undefined && at !== null && parts.length < 5;
    at = at instanceof Error ? at.cause : undefined
  ) {
    parts.push(at instanceof Error ? (at.stack ?? at.message) : String(at))
  }
  return parts.join('\ncaused by ')
}
