/**
 * CorruptLogs keeps track of the groups whose log on this node was found corrupt, until a new replica has become a
 * voter. The cluster's reconciler creates that replica.
 */

import type { CorruptionError } from '../../base/errors.js'
import type { Runtime } from '../../base/runtime.js'
import type { Host } from '../host.js'
import type { Incarnations } from '../incarnations.js'
import type { Replica } from '../replica.js'
import type { LogStore } from '../storage/log/log-store.js'
import type { ReplicaFailure } from './corrupt-state.js'

export interface CorruptLogsOptions {
  readonly runtime: Runtime
  readonly log: LogStore
  readonly host: Host
  readonly incarnations: Incarnations
  readonly onFound: () => void
  readonly onRebuilt: (group: number) => void
  /** Called when a mark cannot be written, which means that the disk is faulty. */
  readonly onFailure: (error: unknown) => void
}

const replacementPollMs = 100

export class CorruptLogs {
  readonly #options: CorruptLogsOptions
  /** By group: why the log of its last replica failed. */
  readonly #errors = new Map<number, CorruptionError>()

  constructor(options: CorruptLogsOptions) {
    this.#options = options
  }

  /** Records that a replica needs a replacement, and leaves its log as it is. */
  track(group: number, error: CorruptionError): void {
    this.#errors.set(group, error)
    this.#options.onFound()
    this.#options.incarnations.markCorrupt(group)
  }

  /** Durably marks a replica. It neither votes nor acknowledges, even after a restart, until it is replaced. */
  async mark(group: number, error: CorruptionError): Promise<void> {
    const { log, onFailure } = this.#options
    this.track(group, error)
    try {
      await log.markCorrupt(group, error.message)
    } catch (cause) {
      onFailure(cause)
    }
  }

  /** If the replica replaces a corrupt one, notices when it has become a voter, even if nobody reads the status. */
  watch(replica: Replica): void {
    if (!this.#errors.has(replica.group)) return
    this.#options.runtime.schedule(replacementPollMs, () => {
      if (replica.stopped) return
      this.failures()
      this.watch(replica)
    })
  }

  /** Returns the replicas that are not fully replaced yet, and forgets the others. */
  failures(): ReplicaFailure[] {
    const failures: ReplicaFailure[] = []
    for (const [group, error] of this.#errors) {
      const replica = this.#options.host.replica(group)
      if (replica === undefined || replica.stopped) failures.push({ group, error, stage: 'corrupt' })
      else if (replica.core.configuration.voters.includes(replica.member)) {
        this.#errors.delete(group)
        this.#options.onRebuilt(group)
      } else failures.push({ group, error, stage: 'catching-up' })
    }
    return failures
  }

  /** Whether the group's log is corrupt, and no replacement is running. */
  has(group: number): boolean {
    return this.#errors.has(group) && this.#options.host.replica(group)?.stopped !== false
  }

  /** Call it before a group's replica is stopped, which would make a replacement look corrupt. */
  beforeStop(group: number): void {
    if (!this.has(group)) this.#errors.delete(group)
  }
}
