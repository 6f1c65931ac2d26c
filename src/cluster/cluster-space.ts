/**
 * ClusterSpace knows the disk space of the members, and what follows from it for each group. A member with little
 * space reports it to all others, again and again.
 *
 * Invariants:
 * 1. A report expires, and is stored nowhere, so a member that is dead, removed or downgraded refuses no writes. A
 *    member without a report counts as having space.
 * 2. Members with plenty of space say so once.
 * 3. A group is full if the voters that have space, and respond, are no majority. The meta group is never full.
 */

import { inBackground } from '../base/background.js'
import { Reader, Writer } from '../base/codec.js'
import type { NodeId } from '../base/node-id.js'
import type { ReportNotice } from '../base/notice-fields.js'
import type { DataDirectory } from '../engine/directory/data-directory.js'
import { type GroupStatus, statusOf } from '../engine/group-status.js'
import type { Host } from '../engine/host.js'
import type { GroupSpace } from '../engine/space/space-gate.js'
import {
  type DiskReserve,
  type DiskSpaceStatus,
  describeSpace,
  type Headroom,
  SpaceMonitor,
  spaceNoticeCodes,
  unlimited,
} from '../engine/space/space-monitor.js'
import { metaGroup } from '../protocol/entries/command.js'
import type { ClusterContext } from '../shard/router.js'
import { notifyNode } from '../transport/rpc/node-context.js'

const reportMethod = 'disk-space'
/** A member reports while its headroom is below this. */
const plentyBytes = 1024 * 1024 * 1024
/** A report is repeated after this time, or sooner if the headroom has changed by `significantChange`. */
const repeatMs = 500
const significantChange = 1 / 8
const reportTtlMs = 5000

export interface ClusterSpaceOptions extends ClusterContext {
  readonly host: Host
  readonly directory: Pick<DataDirectory, 'volume'>
  readonly diskReserve: boolean | DiskReserve | undefined
  readonly onNotice: ReportNotice
}

interface Report extends Headroom {
  readonly atMs: number
}

export class ClusterSpace implements GroupSpace {
  readonly #options: ClusterSpaceOptions
  readonly #monitor: SpaceMonitor | undefined
  readonly #reports = new Map<NodeId, Report>()
  /** The others may still have a report from before a restart, so the first one is always due. */
  #sent: Report = { bytes: 0, freeBytes: plentyBytes, isCritical: false, atMs: 0 }
  #hasJoined = () => false

  constructor(options: ClusterSpaceOptions) {
    this.#options = options
    const { runtime, messenger, directory, diskReserve, onNotice } = options
    const { volume } = directory
    const onChange = (status: DiskSpaceStatus) => {
      onNotice(status.state === 'ok' ? 'info' : 'warn', describeSpace(status), { code: spaceNoticeCodes[status.state] })
    }
    this.#monitor =
      volume && new SpaceMonitor({ runtime, volume, diskReserve, onChange, onMeasured: () => this.#report() })
    options.host.freeBytesOn = (node) => this.#headroomOfNode(node).freeBytes
    messenger.handle(reportMethod, ({ nodeId }, request) => {
      this.#receive(nodeId, new Reader(request))
      return new Uint8Array(0)
    })
  }

  /** Starts the reports. Other nodes accept them only while this one is in its cluster. */
  reportWhile(hasJoined: () => boolean): void {
    this.#hasJoined = hasJoined
  }

  status(): { diskSpace?: DiskSpaceStatus; fullGroups: number[] } {
    const fullGroups = this.#options.router.dataGroups.filter((group) => this.headroomOf(group).bytes === 0)
    return { ...(this.#monitor && { diskSpace: this.#monitor.status }), fullGroups }
  }

  isFull(node: NodeId): boolean {
    return this.#headroomOfNode(node).bytes === 0
  }

  /** Returns the headroom of the fullest voter that the group needs for a majority. */
  headroomOf(group: number): Headroom {
    const { nodeId } = this.#options
    const hasPlenty = this.#reports.size === 0 && this.#headroomOfNode(nodeId).bytes >= plentyBytes
    if (hasPlenty || group === metaGroup) return unlimited
    const { voters, silent } = this.#votersOf(group)
    const headrooms = voters
      .filter((node) => !silent.includes(node))
      .map((node) => this.#headroomOfNode(node))
      .sort(
        (one, other) =>
          other.bytes - one.bytes ||
          Number(one.isCritical) - Number(other.isCritical) ||
          other.freeBytes - one.freeBytes,
      )
    return headrooms[voters.length >> 1] ?? headrooms.at(-1) ?? unlimited
  }

  explain(group: number): string {
    const { voters, silent } = this.#votersOf(group)
    const full = voters.filter((node) => this.isFull(node))
    const absent = silent.filter((node) => !full.includes(node))
    const refusal = `The write was refused, because disk space is below the reserve on ${full.join(', ') || 'members'} (group ${group})`
    const remedy = 'delete data, or enlarge the volumes or quotas'
    if (absent.length === 0) return `${refusal}: ${remedy}`
    return `${refusal}, and there is no response from ${absent.join(', ')}: restore the missing members, ${remedy}`
  }

  /** Only the leader knows which voters respond. */
  #votersOf(group: number): Pick<GroupStatus, 'voters' | 'silent'> {
    const { host, router } = this.#options
    const replica = host.replica(group)
    return replica?.isLeader ? statusOf(replica, null) : { voters: router.membersOf(group), silent: [] }
  }

  #headroomOfNode(node: NodeId): Headroom {
    const { nodeId, runtime, host } = this.#options
    if (node === nodeId) {
      const own = this.#monitor?.headroom() ?? unlimited
      // What a member has left while its writes wait is of no use to its groups.
      return own.bytes === 0 && host.awaitsSpace ? { ...own, freeBytes: 0 } : own
    }
    const report = this.#reports.get(node)
    return report !== undefined && runtime.nowMs() - report.atMs < reportTtlMs ? report : unlimited
  }

  #receive(node: NodeId, reader: Reader): void {
    const { runtime, router } = this.#options
    const report = {
      bytes: reader.varint(),
      isCritical: reader.u8() === 1,
      freeBytes: reader.varint(),
      atMs: runtime.nowMs(),
    }
    if (report.bytes < plentyBytes && router.node(node) !== undefined) this.#reports.set(node, report)
    else this.#reports.delete(node)
  }

  #report(): void {
    const { nodeId, runtime, router } = this.#options
    const nowMs = runtime.nowMs()
    for (const [node, { atMs }] of this.#reports) if (nowMs - atMs >= reportTtlMs) this.#reports.delete(node)
    const own = this.#headroomOfNode(nodeId)
    const bytes = Math.min(Math.ceil(own.bytes), plentyBytes)
    const sent = this.#sent
    const freeBytes = Math.min(Math.max(Math.ceil(own.freeBytes), 0), Number.MAX_SAFE_INTEGER)
    const hasChanged =
      differs(bytes, sent.bytes) ||
      (bytes === 0 && differs(freeBytes, sent.freeBytes)) ||
      own.isCritical !== sent.isCritical
    const isDue = bytes < plentyBytes && nowMs - sent.atMs >= repeatMs
    if (!(hasChanged || isDue) || !this.#hasJoined()) return
    this.#sent = { ...own, bytes, atMs: nowMs }
    const payload = new Writer(16).varint(bytes).u8(Number(own.isCritical)).varint(freeBytes).finish()
    for (const { id } of router.map.nodes)
      if (id !== nodeId) inBackground(notifyNode(this.#options, id, reportMethod, payload, repeatMs))
  }

  close(): void {
    this.#monitor?.close()
  }
}

const differs = (bytes: number, sentBytes: number) => Math.abs(bytes - sentBytes) > significantChange * sentBytes
