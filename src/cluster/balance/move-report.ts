/**
 * The move history that operators see. The cluster map records completed moves, so they are available whichever node is
 * down. The cost of a move, and abandoned moves, are known only to the node that drove them, until it restarts.
 */

import type { ClusterMap } from '../../shard/map/cluster-map.js'

/** A completed or abandoned move of a shard from one group to another. */
export interface MoveReport {
  /** The number of the shard. */
  readonly shard: number
  /** The group that owned the shard before the move. */
  readonly from: number
  /** The target group of the move. */
  readonly to: number
  /** The shard's ownership epoch, which increases with each move of the shard. */
  readonly epoch: number
  /** When the move ended, in milliseconds since 1970, by the wall clock of the reporting node. */
  readonly endedAtMs: number
  /** `given-up` means that the move was abandoned and the shard stayed. It is retried if the shard is still to move. */
  readonly outcome: 'moved' | 'given-up'
  /**
   * The number of bytes sent. This field, `durationMs` and `heldMs` are absent if the node that drove the move has
   * stopped since.
   */
  readonly bytes?: number
  /** How long the move took, in milliseconds. */
  readonly durationMs?: number
  /** How long the shard was frozen and could not be written, in milliseconds. */
  readonly heldMs?: number
}

/**
 * Merges the moves in the map, in the map's order, with the details and the abandoned moves that nodes have reported.
 */
export function mergeReports({ moves = [] }: ClusterMap, reported: readonly MoveReport[]): MoveReport[] {
  const nameOf = ({ shard, epoch }: Pick<MoveReport, 'shard' | 'epoch'>) => `${shard} ${epoch}`
  const details = new Map(reported.map((report) => [nameOf(report), report]))
  const done = moves.map((move): MoveReport => ({ ...details.get(nameOf(move)), ...move, outcome: 'moved' }))
  const names = new Set(moves.map(nameOf))
  for (const report of reported) {
    if (report.outcome !== 'given-up' || names.has(nameOf(report))) continue
    const next = done.findIndex(({ endedAtMs }) => endedAtMs > report.endedAtMs)
    done.splice(next < 0 ? done.length : next, 0, report)
  }
  return done
}

/** The request method by which a node returns the reports of its own moves. */
export const reportsMethod = 'move-reports'
const maxReports = 100

/** Appends a report to a node's bounded list of its latest moves. */
export function recordReport(reports: MoveReport[], report: MoveReport): void {
  // A move that is retried repeatedly is listed only once.
  const isRepeat = ({ shard, to, outcome }: MoveReport) =>
    shard === report.shard && to === report.to && outcome === 'given-up'
  const before = reports.findIndex(isRepeat)
  if (before >= 0) reports.splice(before, 1)
  reports.push(report)
  if (reports.length > maxReports) reports.shift()
}

/** The stage that is reported for a shard that is being copied. Any other stage is the phase of its ownership. */
export const copyingStage = 0
