/**
 * Incarnations tracks the replicas in this node's data directory, and creates and destroys replicas while the node
 * runs.
 *
 * A Raft message never creates a replica. The group's leader requests one (`prepare`), the node durably creates an
 * empty replica with an incarnation number that was never used, and only then may the group add it as a member. A node
 * that lost its disk, a node that was removed and rejoins, and a replica with a corrupt log therefore all return as a
 * new member, which is not held to anything that an earlier incarnation said (hazards p5, m6, D5.45).
 *
 * Invariants:
 * 1. The node has at most one replica per group. The replica's record is durable before it participates, and is durably
 *    marked for deletion before any of its data is deleted.
 * 2. `prepare` is idempotent: it returns the existing replica if that is healthy, and replaces a corrupt one.
 * 3. `destroy` affects only the incarnation that it names.
 * 4. Operations on one group run one at a time. A slow operation on one group does not delay other groups.
 */
import { memberId, type NodeId } from '../base/node-id.js'
import type { Runtime } from '../base/runtime.js'
import type { DataDirectory } from './directory/data-directory.js'
import type { Replica } from './replica.js'
import type { ReplicaRecord } from './storage/metadata/identity.js'

export interface IncarnationsOptions {
  readonly directory: DataDirectory
  readonly runtime: Runtime
  /** Loads and starts the replica of a record. Resolves to null if it is corrupt. */
  readonly start: (record: ReplicaRecord) => Promise<Replica | null>
  /**
   * Stops a group's replica and releases its stores, without writing its pending log work. Does nothing if the group
   * has no replica.
   */
  readonly stop: (group: number) => Promise<void>
  /** Deletes all data that a group has stored. */
  readonly deleteData: (group: number) => Promise<void>
  /** Called when an operation such as a deletion fails, which indicates a faulty disk. */
  readonly onFailure: (error: unknown) => void
}

interface ReplicaSlot {
  record: ReplicaRecord | null
  /** Whether the replica is corrupt and can never participate again. */
  isCorrupt: boolean
  /** The last queued operation on the group. The next operation waits for it. */
  queue: Promise<unknown>
}

function isLive({ record, isCorrupt }: ReplicaSlot): boolean {
  return record !== null && !record.isPendingDeletion && !isCorrupt
}

export class Incarnations {
  readonly #options: IncarnationsOptions
  readonly #slots = new Map<number, ReplicaSlot>()
  /** The last operation on all groups. Operations on a new group wait for it too. */
  #lastOnAll: Promise<unknown> = Promise.resolve()
  #closed = false

  constructor(options: IncarnationsOptions) {
    this.#options = options
  }

  /** Starts the replicas in the data directory, and resumes destroying those that are marked for deletion. */
  async open(): Promise<void> {
    const records = await this.#options.directory.replicas()
    for (const record of records.filter(({ isPendingDeletion }) => isPendingDeletion)) {
      const slot = this.#slot(record.group)
      slot.record = record
      this.#finishDestroyingLater(slot, record)
    }
    await this.startAll(records.filter(({ isPendingDeletion }) => !isPendingDeletion))
  }

  /** Returns the incarnation of a group's replica; undefined if there is none or it is marked for deletion. */
  incarnationOf(group: number): number | undefined {
    const slot = this.#slots.get(group)
    return slot === undefined || slot.record === null || slot.record.isPendingDeletion
      ? undefined
      : slot.record.incarnation
  }

  /** The groups whose replicas on this node are corrupt and waiting to be replaced. */
  get corruptGroups(): number[] {
    return [...this.#slots].filter(([, { isCorrupt }]) => isCorrupt).map(([group]) => group)
  }

  /** The groups that have a replica which is neither corrupt nor being destroyed. */
  get liveGroups(): number[] {
    return [...this.#slots].filter(([, slot]) => isLive(slot)).map(([group]) => group)
  }

  /**
   * Stops a group's replica, runs `between`, and loads the replica again from the disk. To its group this is a crash
   * and a restart.
   */
  restart(group: number, between?: () => Promise<void>): void {
    const slot = this.#slot(group)
    const restart = async () => {
      if (this.#closed || !isLive(slot)) return
      await this.#options.stop(group)
      await between?.()
      await this.#start(slot, slot.record!)
    }
    // The queue reports a failure to the node.
    this.#enqueue(slot, restart).catch(() => {})
  }

  /** Like `restart`, for all replicas. No other operation runs meanwhile. It never rejects. */
  async restartAll(between: () => Promise<void>): Promise<void> {
    const slots = [...this.#slots]
    const restart = async () => {
      if (this.#closed) return
      await Promise.all(slots.map(([group]) => this.#options.stop(group)))
      await between()
      for (const [, slot] of slots) {
        if (isLive(slot)) await this.#start(slot, slot.record!)
        else if (slot.record?.isPendingDeletion) this.#finishDestroyingLater(slot, slot.record)
      }
    }
    this.#lastOnAll = Promise.all(slots.map(([, { queue }]) => queue))
      .then(restart)
      .catch((error: unknown) => {
        if (!this.#closed) this.#options.onFailure(error)
      })
    for (const [, slot] of slots) slot.queue = this.#lastOnAll
    await this.#lastOnAll
  }

  /** Records that a running replica was found corrupt and no longer participates. */
  markCorrupt(group: number): void {
    const slot = this.#slots.get(group)
    if (slot !== undefined) slot.isCorrupt = true
  }

  /**
   * Resolves to the incarnation of the group's replica. It first creates a replica if there is none or the existing one
   * is corrupt.
   */
  prepare(group: number): Promise<number> {
    const slot = this.#slot(group)
    return this.#enqueue(slot, async () => {
      if (slot.record !== null && !slot.record.isPendingDeletion && !slot.isCorrupt) return slot.record.incarnation
      if (slot.record !== null) await this.#destroy(slot, slot.record)
      return this.#create(slot, {
        group,
        incarnation: this.#newIncarnation(),
        initialMembers: [],
        isPendingDeletion: false,
      })
    })
  }

  /**
   * Creates the first replica of a new group, as its only member until it adds others. Does nothing if the node already
   * has a replica of the group.
   */
  bootstrapGroup(group: number, node: NodeId): Promise<void> {
    const slot = this.#slot(group)
    return this.#enqueue(slot, async () => {
      if (slot.record !== null) return
      const incarnation = this.#newIncarnation()
      await this.#create(slot, {
        group,
        incarnation,
        initialMembers: [memberId(node, incarnation)],
        isPendingDeletion: false,
      })
    })
  }

  /**
   * Starts replicas whose records are already durable: those in the data directory, or those of an initial member at
   * bootstrap. They start concurrently, so that their writes reach the disk together.
   */
  async startAll(records: readonly ReplicaRecord[]): Promise<void> {
    const started = records.map((record) => {
      const slot = this.#slot(record.group)
      slot.record = record
      return this.#enqueue(slot, () => this.#start(slot, record))
    })
    // Wait for all of them first: a failure closes the data directory, and no replica may still be using it then.
    await Promise.allSettled(started)
    await Promise.all(started)
  }

  async #start(slot: ReplicaSlot, record: ReplicaRecord): Promise<void> {
    slot.isCorrupt = (await this.#options.start(record)) === null
  }

  /**
   * Destroys a group's replica if it has this incarnation. The replica stops immediately, and its data is deleted in
   * the background.
   */
  async destroy(group: number, incarnation: number): Promise<void> {
    const slot = this.#slots.get(group)
    if (slot === undefined) return
    await this.#enqueue(slot, async () => {
      const { record } = slot
      if (record === null || record.isPendingDeletion || record.incarnation !== incarnation) return
      const marked = { ...record, isPendingDeletion: true }
      await this.#markForDeletion(slot, marked)
      this.#finishDestroyingLater(slot, marked)
    })
  }

  async #create(slot: ReplicaSlot, record: ReplicaRecord): Promise<number> {
    await this.#options.directory.storeReplica(record)
    slot.record = record
    await this.#start(slot, record)
    return record.incarnation
  }

  async #destroy(slot: ReplicaSlot, record: ReplicaRecord): Promise<void> {
    const marked = { ...record, isPendingDeletion: true }
    if (!record.isPendingDeletion) await this.#markForDeletion(slot, marked)
    await this.#finishDestroying(slot, marked)
  }

  async #markForDeletion(slot: ReplicaSlot, marked: ReplicaRecord): Promise<void> {
    await this.#options.directory.storeReplica(marked)
    slot.record = marked
    await this.#options.stop(marked.group)
  }

  async #finishDestroying(slot: ReplicaSlot, { group, incarnation }: ReplicaRecord): Promise<void> {
    // If `prepare` has created the next replica in the meantime, it destroyed this one first, and the stored data now
    // belongs to the new one.
    if (this.#closed || slot.record?.incarnation !== incarnation || !slot.record.isPendingDeletion) return
    await this.#options.deleteData(group)
    if (this.#closed) return
    await this.#options.directory.removeReplica(group)
    slot.record = null
    slot.isCorrupt = false
  }

  #slot(group: number): ReplicaSlot {
    return this.#slots.getOrInsertComputed(group, () => ({ record: null, isCorrupt: false, queue: this.#lastOnAll }))
  }

  #finishDestroyingLater(slot: ReplicaSlot, record: ReplicaRecord): void {
    // The queue reports a failure to the node.
    this.#enqueue(slot, () => this.#finishDestroying(slot, record)).catch(() => {})
  }

  /** Runs an operation after all earlier operations on the same group have finished. */
  #enqueue<T>(slot: ReplicaSlot, run: () => Promise<T>): Promise<T> {
    const result = slot.queue.then(run)
    slot.queue = result.catch((error: unknown) => {
      if (!this.#closed) this.#options.onFailure(error)
    })
    return result
  }

  /**
   * Generates a random, non-zero incarnation number. It equals a given earlier one with a probability of one in four
   * billion.
   */
  #newIncarnation(): number {
    const bytes = this.#options.runtime.randomBytes(4)
    return new DataView(bytes.buffer, bytes.byteOffset).getUint32(0) || 1
  }

  /** Waits for the operations in flight. Unfinished deletions resume at the next start. */
  async close(): Promise<void> {
    this.#closed = true
    await Promise.all([...this.#slots.values()].map(({ queue }) => queue))
  }
}
