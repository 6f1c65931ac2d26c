/**
 * DowntimeService counts the time in which a group had no leader, or a local store was closed, against the TTLs of its
 * keys. A leader keeps the wall clocks of the members saved in the log, relative to log time. The next leader reads the
 * clocks again, and the downtime is how far they have advanced beyond log time (docs/internals/expiry-and-sessions.md).
 *
 * Invariants:
 * 1. Downtime counts as far as a quorum of the voters confirms it. A sole voter has no second opinion, so it refuses a
 *    long downtime that would expire keys, unless `longDowntime` decides.
 * 2. The entry that counts downtime also saves the clocks, so no time counts twice, whatever crashes.
 * 3. Only the start of a term counts downtime. A clock that is set during a term is merely saved again.
 * 4. A leader serves nothing but stale reads, and takes no part in a move or a backup, until it has counted the downtime
 *    and deleted the keys that expired in it.
 * 5. A refusal comes before any group of the node has counted a long downtime.
 */
import { ControlLoop } from '../../base/control-loop.js'
import { CorruptionError, RefusedError } from '../../base/errors.js'
import type { NodeId } from '../../base/node-id.js'
import { formatDateMs, type Runtime } from '../../base/runtime.js'
import { metaGroup } from '../../protocol/entries/command.js'
import { encodeDowntimeEntry, type SavedClocks } from '../../protocol/entries/downtime-entry.js'
import { OwnershipPhase, servedShards } from '../machine/records/shard-ownership.js'
import type { ServedReplica } from '../served-replica.js'
import { proposeEntry } from '../served-replica.js'
import {
  clocksToSave,
  confirmedMs,
  hasDrifted,
  type Reading,
  type Readings,
  readingOf,
  toleranceMs,
} from './clock-readings.js'
import { isServing } from './corrupt-replica.js'
import { deleteOverdueKeys, wouldExpireKeys } from './overdue-keys.js'

const dayMs = 86_400_000
/** A sole voter counts a downtime of up to this long without being told to. */
const maxUnconfirmedMs = 30 * dayMs
const checkIntervalMs = 500
const retryMs = 50
/** Members report a restart and a jump of their clock at once, so this interval only has to follow their drift. */
const refreshIntervalMs = 30_000
/** The interval while the clock of a member has never been saved. */
const incompleteIntervalMs = 1000
const noClocks: SavedClocks = new Map()

/** What the service needs from a replica, beyond what the other services need. */
export interface TimedReplica extends ServedReplica {
  /** The nodes of the group's voters and learners. */
  readonly memberNodes: readonly NodeId[]
  /** Whether this replica is its group's only voter. */
  readonly isSoleVoter: boolean
  /** Returns the highest value that a quorum of the voters has reached. */
  quorumValue(numberOf: (node: NodeId) => number): number
  /** Whether the replica is the leader, and has applied everything that was committed before its term. */
  readonly isCaughtUp: boolean
  /** Ends `awaitsDowntime` for the current term. */
  resume(): void
}

/** The other members, as the service sees them. */
export interface PeerClocks {
  /** Resolves to a node's wall clock, or to undefined if the node does not respond in time. */
  read(node: NodeId): Promise<number | undefined>
  /** Asks a node to read the clocks of the groups that it leads again. */
  announce(node: NodeId): void
}

export interface DowntimeServiceOptions {
  readonly nodeId: NodeId
  readonly runtime: Runtime
  readonly source: { readonly replicas: readonly TimedReplica[] }
  readonly ownership: { shardsOf(group: number): readonly number[] }
  /** Absent for a local store. */
  readonly peers?: PeerClocks
  /** The data directory, for messages. */
  readonly location: string
  readonly longDowntime: 'count' | 'ignore' | undefined
  /** Receives the RefusedError `LONG_DOWNTIME`. The service has then stopped, and the group does not serve. */
  readonly onRefused: (error: RefusedError) => void
}

/** The work for one replica during one term as leader. */
interface Leadership {
  readonly term: number
  isBusy: boolean
  /** The monotonic time at which the clocks are read again. */
  refreshAtMs: number
  /** The members when the clocks were last read. */
  members: string
}

export class DowntimeService {
  readonly #options: DowntimeServiceOptions
  readonly #leaderships = new WeakMap<TimedReplica, Leadership>()
  readonly #loop: ControlLoop
  readonly #opened = Promise.withResolvers<void>()
  /** By leader: this node's wall clock minus its monotonic clock, when it last announced itself to that leader. */
  readonly #announced = new Map<NodeId, number>()

  constructor(options: DowntimeServiceOptions) {
    this.#options = options
    this.#loop = new ControlLoop(options.runtime, () => this.#checkAll())
    this.#loop.start(checkIntervalMs)
    this.#loop.wake()
  }

  /** Resolves when every group in which this node is the only voter serves or has failed, or the service has stopped. */
  get opened(): Promise<void> {
    return this.#opened.promise
  }

  /** Call it when a replica has caught up as the leader, or has learned of a leader. */
  wake(): void {
    this.#loop.wake()
  }

  /** Reads the clocks again, because a member has restarted or its clock has jumped. */
  refresh(): void {
    for (const replica of this.#options.source.replicas) {
      const leadership = this.#leaderships.get(replica)
      if (leadership !== undefined) leadership.refreshAtMs = 0
    }
    this.wake()
  }

  #checkAll(): void {
    for (const replica of this.#options.source.replicas) {
      if (replica.group === metaGroup) continue
      // The requests that wait must learn that the replica cannot serve them.
      if (!isServing(replica)) for (const endWait of [...(replica.leaderWaits ?? [])]) endWait()
      else if (replica.isCaughtUp) this.#check(replica)
      else if (replica.leaderNode !== '') this.#announceTo(replica.leaderNode)
    }
    if (this.#waitingSoleVoters().length === 0) this.#opened.resolve()
  }

  /** Keeps a leader from holding this node's clock of before a restart or a jump, which would confirm false downtime. */
  #announceTo(leader: NodeId): void {
    const { runtime, peers } = this.#options
    const offsetMs = runtime.wallClockMs() - runtime.nowMs()
    const isKnown = Math.abs(offsetMs - (this.#announced.get(leader) ?? Number.POSITIVE_INFINITY)) <= toleranceMs
    if (isKnown) return
    this.#announced.set(leader, offsetMs)
    peers?.announce(leader)
  }

  #check(replica: TimedReplica): void {
    const { runtime } = this.#options
    let leadership = this.#leaderships.get(replica)
    if (leadership?.term !== replica.term) {
      leadership = { term: replica.term, isBusy: false, refreshAtMs: 0, members: '' }
      this.#leaderships.set(replica, leadership)
    }
    if (leadership.isBusy) return
    const isDue =
      replica.awaitsDowntime ||
      runtime.nowMs() >= leadership.refreshAtMs ||
      leadership.members !== replica.memberNodes.join() ||
      hasDrifted(savedClocks(replica), this.#ownReading(replica))
    if (!isDue) return
    const current = leadership
    const isLeading = () => !this.#loop.signal.aborted && replica.isCaughtUp && replica.term === current.term
    current.isBusy = true
    const work = replica.awaitsDowntime ? this.#count(replica, isLeading) : this.#refresh(replica, current, isLeading)
    void work
      .catch((error: unknown) => {
        // Any other failure means that the node is closing or its disk is broken, which others report.
        if (!(error instanceof CorruptionError)) return false
        replica.reportCorruption(error)
        // The last copy serves what it can. Its keys then expire as far as they can be found.
        if (isLeading() && replica.awaitsDowntime) replica.resume()
        return true
      })
      .then((isDone) => {
        current.isBusy = false
        if (isDone) this.wake()
        else this.#loop.wakeWithin(replica.awaitsDowntime ? retryMs : checkIntervalMs)
      })
  }

  /** Counts the downtime before this term, and lets the replica serve. Resolves to false if that must be repeated. */
  async #count(replica: TimedReplica, isLeading: () => boolean): Promise<boolean> {
    const saved = savedClocks(replica)
    const { machine } = replica
    const downtimeOf = (readings: Readings, silentMs: number) =>
      replica.quorumValue((node) => {
        const reading = readings.get(node)
        return reading === undefined ? silentMs : confirmedMs(saved, node, reading)
      })
    const isQuorum = (readings: Readings) => replica.quorumValue((node) => Number(readings.has(node))) === 1
    // A failover must not wait for the dead leader, unless its clock could change the result.
    const isDecided = (readings: Readings) =>
      isQuorum(readings) && downtimeOf(readings, Number.MAX_SAFE_INTEGER) - downtimeOf(readings, 0) <= toleranceMs
    const readings = await this.#read(replica, isLeading, isDecided)
    if (!isLeading() || !isQuorum(readings)) return false
    let downtimeMs = downtimeOf(readings, 0)
    if (downtimeMs > maxUnconfirmedMs && replica.isSoleVoter) {
      const { longDowntime } = this.#options
      if (longDowntime === 'ignore') downtimeMs = 0
      else if (longDowntime === undefined && !((await this.#isHarmless()) && isLeading())) return false
    }
    if (downtimeMs > 0 || hasDrifted(saved, readings))
      if (!(await this.#save(replica, readings, downtimeMs)) || !isLeading()) return false
    if (machine.clocks?.hasOverdueKeys)
      if (!(await deleteOverdueKeys(replica, this.#servedShards(replica), isLeading)) || !isLeading()) return false
    replica.resume()
    return true
  }

  /** Saves the clocks again if one has drifted. This also records that no overdue keys remain. */
  async #refresh(replica: TimedReplica, leadership: Leadership, isLeading: () => boolean): Promise<boolean> {
    const { runtime } = this.#options
    const members = replica.memberNodes
    leadership.members = members.join()
    leadership.refreshAtMs = runtime.nowMs() + refreshIntervalMs
    const readings = await this.#read(replica, isLeading, () => false)
    if (!isLeading()) return true
    const saved = savedClocks(replica)
    const isOutdated =
      replica.machine.clocks?.hasOverdueKeys ||
      hasDrifted(saved, readings) ||
      [...saved.keys()].some((node) => !members.includes(node))
    const isSaved = !isOutdated || (await this.#save(replica, readings, 0))
    if (!isSaved || members.some((node) => !saved.has(node) && !readings.has(node)))
      leadership.refreshAtMs = Math.min(leadership.refreshAtMs, runtime.nowMs() + incompleteIntervalMs)
    return isSaved
  }

  /** Reads the members' clocks, until all have responded or failed to, or `isEnough` holds. */
  #read(replica: TimedReplica, isLeading: () => boolean, isEnough: (readings: Readings) => boolean): Promise<Readings> {
    const { nodeId, peers } = this.#options
    const readings = this.#ownReading(replica)
    const sentMs = replica.logTimeMs()
    const others = replica.memberNodes.filter((node) => node !== nodeId)
    const { promise, resolve } = Promise.withResolvers<Readings>()
    const requests = others.map(async (node) => {
      const wallClockMs = await peers?.read(node)
      if (wallClockMs === undefined || !isLeading()) return
      readings.set(node, readingOf(wallClockMs, sentMs, replica.logTimeMs()))
      if (isEnough(readings)) resolve(new Map(readings))
    })
    return Promise.race([promise, Promise.all(requests).then(() => readings)])
  }

  #ownReading(replica: TimedReplica): Map<NodeId, Reading> {
    const { nodeId, runtime } = this.#options
    return new Map([[nodeId, readingOf(runtime.wallClockMs(), replica.logTimeMs())]])
  }

  /** Proposes a downtime entry, and resolves to whether it was applied. */
  #save(replica: TimedReplica, readings: Readings, downtimeMs: number): Promise<boolean> {
    // A frozen shard resumes here, or takes its downtime to its destination.
    const frozen = [...replica.machine.ownerships].filter(([, { phase }]) => phase === OwnershipPhase.leaving)
    const entry = encodeDowntimeEntry({
      stampMs: replica.logTimeMs(),
      downtimeMs,
      shards: downtimeMs === 0 ? [] : [...this.#servedShards(replica), ...frozen.map(([shard]) => shard)],
      clocks: clocksToSave(savedClocks(replica), readings, replica.memberNodes),
    })
    return proposeEntry(replica, entry)
  }

  /**
   * Resolves to true if no long downtime would expire a key in any group that has only this node's clock, and refuses if
   * one would. It also resolves to false while one of those groups is replaying its log.
   */
  async #isHarmless(): Promise<boolean> {
    const { nodeId, runtime, location, onRefused } = this.#options
    for (const replica of this.#waitingSoleVoters()) {
      if (!replica.isCaughtUp) return false
      const saved = savedClocks(replica)
      const downtimeMs = confirmedMs(saved, nodeId, this.#ownReading(replica).get(nodeId)!)
      if (downtimeMs <= maxUnconfirmedMs) continue
      if (!(await wouldExpireKeys(replica, this.#servedShards(replica), downtimeMs))) continue
      if (this.#loop.signal.aborted) return false
      onRefused(refusal(location, saved.get(nodeId)! + replica.machine.timeMs, runtime.wallClockMs()))
      this.close()
      return false
    }
    return true
  }

  #waitingSoleVoters(): TimedReplica[] {
    return this.#options.source.replicas.filter((each) => each.awaitsDowntime && isServing(each) && each.isSoleVoter)
  }

  #servedShards({ group, machine }: TimedReplica): readonly number[] {
    return servedShards(machine, this.#options.ownership.shardsOf(group))
  }

  close(): void {
    this.#loop.close()
    this.#opened.resolve()
  }
}

const savedClocks = ({ machine }: TimedReplica): SavedClocks => machine.clocks?.clocks ?? noClocks

function refusal(location: string, closedAtMs: number, nowMs: number): RefusedError {
  return new RefusedError(
    'LONG_DOWNTIME',
    `${location} was last used at ${formatDateMs(closedAtMs)}, and the clock now shows ${formatDateMs(nowMs)}. Keys would expire in these ${Math.floor((nowMs - closedAtMs) / dayMs)} days: correct the clock if it is wrong, or set \`longDowntime\` to "count" to let them expire, or to "ignore" to keep them`,
  )
}
