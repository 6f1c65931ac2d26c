/**
 * SecondClusterGuard stops a node that has created a cluster by accident, because it started without its data
 * directory. The members of its real cluster keep calling its address, and their map shows whom they expect there.
 *
 * Invariants:
 * 1. Only a cluster that one node has recently created from nothing is stopped. One that was restored, recovered or
 *    joined by another node may be the only good copy.
 * 2. The verdict is durable before it is reported, and only the option `clusterId` lifts it. Nothing is deleted.
 */
import { inBackground } from '../../base/background.js'
import { RefusedError } from '../../base/errors.js'
import type { DataDirectory } from '../../engine/directory/data-directory.js'
import type { LoneStart } from '../../engine/storage/metadata/identity.js'
import type { Address } from '../../transport/transport.js'
import { isSameAddress } from '../discovery/advertised-address.js'
import type { OwnAddress } from '../discovery/own-address.js'
import { describeStranger } from '../discovery/seeds.js'
import type { MemberContext } from '../member-context.js'

export interface SecondClusterOptions
  extends Pick<MemberContext, 'nodeId' | 'runtime' | 'messenger' | 'router' | 'directory' | 'host'> {
  readonly ownAddress: OwnAddress
  readonly isNew: boolean
  /** Stops the node at once, and reports the error when `recorded` has resolved. */
  readonly stop: (error: RefusedError, recorded: Promise<void>) => void
}

/** An older cluster is in use on purpose, and a forgotten machine that is switched on must not stop it. */
const maxAgeMs = 24 * 3600_000
/** The pause before the same caller is asked again. */
const askPauseMs = 250
const maxCallers = 16

export class SecondClusterGuard {
  readonly #options: SecondClusterOptions
  /** Undefined if the cluster can no longer be stopped. */
  #start: LoneStart | undefined
  readonly #asking = new Map<Address, Promise<void>>()

  constructor(options: SecondClusterOptions) {
    this.#options = options
    this.#start = options.directory.loneStart()
  }

  /** Resolves when a member that has called during the node's start has been asked, and at once if none has. */
  async start(): Promise<void> {
    if (this.#start === undefined) return
    const { messenger, router, directory } = this.#options
    const endIfGrown = () => {
      if (this.#start === undefined || router.map.nodes.length === 1) return
      this.close()
      // The directory reports a failed write itself.
      directory.storeLoneStart(null).catch(() => {})
    }
    endIfGrown()
    router.onUpdate(endIfGrown)
    messenger.onStranger((address) => this.onStranger(address))
    await Promise.all(this.#asking.values())
  }

  onStranger(address: Address): void {
    if (this.#asking.has(address) || this.#asking.size >= maxCallers || !this.#mayStop()) return
    const asked = this.#ask(address)
    this.#asking.set(address, asked)
    inBackground(asked.finally(() => this.#options.runtime.schedule(askPauseMs, () => this.#asking.delete(address))))
  }

  #mayStop(): boolean {
    const { runtime, host, isNew } = this.#options
    if (this.#start === undefined || runtime.wallClockMs() - this.#start.atMs > maxAgeMs) return false
    // After a restart, a restore shows only once the log has been applied.
    return host.replicas.every(
      ({ isCurrent, machine: { restoration } }) => (isNew || isCurrent) && !restoration.isOpen && !restoration.isDone,
    )
  }

  async #ask(address: Address): Promise<void> {
    const { nodeId, messenger, directory, ownAddress, stop } = this.#options
    const map = await describeStranger(messenger, address)
    const start = this.#start
    if (map === undefined || start === undefined || map.clusterId === start.clusterId || !this.#mayStop()) return
    const listed = map.nodes.find(({ id }) => id === nodeId)?.address ?? ''
    if (![ownAddress.address, messenger.address].some((own) => isSameAddress(own, listed))) return
    const verdict = { ...start, earlier: { clusterId: map.clusterId, address } }
    const recorded = directory.storeLoneStart(verdict).catch(() => {})
    stop(secondClusterError(directory.location, verdict), recorded)
  }

  close(): void {
    this.#start = undefined
  }
}

/** Throws RefusedError `SECOND_CLUSTER` if the directory was stopped, unless `expectedId` confirms its cluster. */
export async function checkNotSecondCluster(directory: DataDirectory, expectedId: string | undefined): Promise<void> {
  const start = directory.loneStart()
  if (start === undefined) return
  const { clusterId, earlier } = start
  if (expectedId === clusterId) await directory.storeLoneStart(null)
  else if (earlier !== undefined) throw secondClusterError(directory.location, { ...start, earlier })
}

function secondClusterError(location: string, { clusterId, earlier }: Required<LoneStart>): RefusedError {
  return new RefusedError(
    'SECOND_CLUSTER',
    `This node found ${location} empty and created cluster ${clusterId}, but it is a member of cluster ${earlier.clusterId} according to the node at ${earlier.address}. Nothing was deleted. Start it with its original data directory, whose volume may not be mounted. If that is lost, start it with another empty directory, \`clusterId: '${earlier.clusterId}'\` and \`seeds: ['${earlier.address}']\`. Only if you want a separate cluster without the earlier data, start it with \`clusterId: '${clusterId}'\``,
  )
}
