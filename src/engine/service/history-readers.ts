/**
 * HistoryReaders knows how far the readers of a group's watch history have come, and releases the backlog that they
 * have passed (docs/internals/watches.md).
 *
 * Invariants:
 * 1. Replicas keep their backlog until it is released, so losing what this class knows loses no events.
 * 2. A leader that has inherited a shard's history releases none of it before its readers have had time to call.
 * 3. The number of readers is limited.
 */
import { encodeReleaseEntry } from '../../protocol/entries/history-entries.js'
import { maxPollWaitMs, readerGraceMs, type WatchRequest } from '../../protocol/messages/watch-protocol.js'
import { servedShards } from '../machine/records/shard-ownership.js'
import type { ServedReplica } from '../served-replica.js'
import type { ServiceContext } from './shard-gate.js'

/** Beyond this number in a group, the reader that has been silent for longest is forgotten. */
const maxReaders = 4096

/** A reader needs a shard's events after a revision. */
interface Need {
  readonly after: number
  readonly untilMs: number
}

/** What a replica has learned during one term as leader. */
interface Leadership {
  readonly term: number
  /** The needs by reader and shard. The reader that has called last is at the end. */
  readonly readers: Map<number, Map<number, Need>>
  /** For each shard, its ownership epoch, and the time until which it may have unknown readers. */
  readonly shards: Map<number, { readonly epoch: number; readonly unknownUntilMs: number }>
  isReleasing: boolean
}

export class HistoryReaders {
  readonly #context: ServiceContext
  readonly #leaderships = new WeakMap<ServedReplica, Leadership>()

  constructor(context: ServiceContext) {
    this.#context = context
  }

  /** Records what the sender of a poll still needs. A poll without a reader is known by its range list. */
  onPoll(replica: ServedReplica, poll: Pick<WatchRequest, 'list' | 'reader' | 'positions' | 'waitMs'>): void {
    const { list, reader = list, positions, waitMs } = poll
    const { readers } = this.#leadershipOf(replica)
    const nowMs = this.#context.runtime.nowMs()
    const untilMs = nowMs + Math.min(waitMs, maxPollWaitMs) + readerGraceMs
    const needs = readers.get(reader) ?? new Map<number, Need>()
    readers.delete(reader)
    readers.set(reader, needs)
    if (readers.size > maxReaders) readers.delete(readers.keys().next().value!)
    for (const { shard, after, needed } of positions) {
      const position = needed ?? after ?? replica.machine.revisionOf(shard)
      // A request for the current revisions does not speak for the watches of the client's waiting poll.
      const kept = after === null ? needs.get(shard) : undefined
      const isKept =
        kept !== undefined && kept.untilMs > nowMs && kept.after + 1 >= replica.machine.history.oldest(shard)
      needs.set(shard, { after: isKept ? Math.min(kept.after, position) : position, untilMs })
    }
  }

  /** Call it periodically for every replica that serves, whether it leads or not. */
  check(replica: ServedReplica): void {
    const { history } = replica.machine
    // The backlog of an earlier run, or from a Raft snapshot, must be found even if the group stays idle.
    if (!history.hasBegunLoading && this.#shardsOf(replica).some((shard) => replica.machine.historyUntilMs(shard) > 0))
      history.load().catch(() => {})
    const leadership = replica.isCurrent ? this.#leadershipOf(replica) : undefined
    if (leadership === undefined) this.#leaderships.delete(replica)
    else this.#refresh(replica, leadership)
    const revisions = history.releasable((shard) => (leadership ? this.#neededAfter(replica, leadership, shard) : null))
    const mustShrink = history.mustShrink()
    if (leadership === undefined) {
      if (mustShrink) history.shrinkLocally()
    } else if ((revisions.size > 0 || mustShrink) && !leadership.isReleasing) {
      leadership.isReleasing = true
      replica.propose(encodeReleaseEntry({ stampMs: replica.logTimeMs(), revisions }), () => {
        leadership.isReleasing = false
      })
    }
  }

  #shardsOf({ machine, group }: ServedReplica): readonly number[] {
    return servedShards(machine, this.#context.ownership.shardsOf(group))
  }

  #leadershipOf(replica: ServedReplica): Leadership {
    if (this.#leaderships.get(replica)?.term !== replica.term) this.#leaderships.delete(replica)
    return this.#leaderships.getOrInsertComputed(replica, () => ({
      term: replica.term,
      readers: new Map(),
      shards: new Map(),
      isReleasing: false,
    }))
  }

  /** Notices the shards that are new to this leader, and forgets the readers that have left. */
  #refresh(replica: ServedReplica, { readers, shards }: Leadership): void {
    const { machine } = replica
    const nowMs = this.#context.runtime.nowMs()
    for (const shard of this.#shardsOf(replica)) {
      const epoch = machine.ownershipOf(shard)?.epoch ?? 0
      if (shards.get(shard)?.epoch === epoch) continue
      shards.set(shard, { epoch, unknownUntilMs: nowMs + (machine.historyUntilMs(shard) === 0 ? 0 : readerGraceMs) })
    }
    for (const [reader, needs] of readers) {
      if ([...needs.values()].some(({ untilMs }) => untilMs > nowMs)) break
      readers.delete(reader)
    }
  }

  /** Returns the lowest position of a shard's readers, or null if it has none. */
  #neededAfter({ machine }: ServedReplica, { readers, shards }: Leadership, shard: number): number | null {
    const nowMs = this.#context.runtime.nowMs()
    if (!machine.serves(shard) || nowMs < (shards.get(shard)?.unknownUntilMs ?? 0)) return 0
    const positions = machine.pins.cursorPositions(shard)
    for (const needs of readers.values()) {
      const need = needs.get(shard)
      if (need !== undefined && need.untilMs > nowMs) positions.push(need.after)
    }
    // The remaining events are of no use to a reader that has already missed some.
    const usable = positions.filter((after) => after + 1 >= machine.history.oldest(shard))
    return usable.length === 0 ? null : Math.min(...usable)
  }
}
