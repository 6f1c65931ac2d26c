/**
 * MoveReport: what an operator is told of moves. That a shard has moved stands in the map, whatever node is down; what
 * it took, and which moves came to nothing, is known to the node that made them, as long as it runs.
 */

import type { ClusterMap } from '../../shard/map/cluster-map.js'

/** A move of a shard from one group to another. */
export interface MoveReport {
  readonly shard: number
  readonly from: number
  readonly to: number
  /** Rises with each move of the shard. */
  readonly epoch: number
  /** In milliseconds, by the wall clock of the node that told it. */
  readonly endedAtMs: number
  /** `given-up`: the shard stayed, and is tried again if it is still to move. */
  readonly outcome: 'moved' | 'given-up'
  /** Bytes that were sent. This and what follows is absent when the node that made the move has ended since. */
  readonly bytes?: number
  readonly durationMs?: number
  /** For how long nobody could write the shard. */
  readonly heldMs?: number
}

/** All that is known of the latest moves: those that the map has, in its order, with what nodes tell of them. */
export function joinReports({ moves = [] }: ClusterMap, told: readonly MoveReport[]): MoveReport[] {
  const nameOf = ({ shard, epoch }: Pick<MoveReport, 'shard' | 'epoch'>) => `${shard} ${epoch}`
  const details = new Map(told.map((report) => [nameOf(report), report]))
  const done = moves.map((move): MoveReport => ({ ...details.get(nameOf(move)), ...move, outcome: 'moved' }))
  const names = new Set(moves.map(nameOf))
  for (const report of told) {
    if (report.outcome !== 'given-up' || names.has(nameOf(report))) continue
    const next = done.findIndex(({ endedAtMs }) => endedAtMs > report.endedAtMs)
    done.splice(next < 0 ? done.length : next, 0, report)
  }
  return done
}

/** The request method by which a node returns the reports of its own moves. */
export const reportsMethod = 'move-reports'
const keptReports = 100

/** Appends a report to a node's bounded list of its latest moves. */
export function recordReport(reports: MoveReport[], report: MoveReport): void {
  // One that is tried again and again is told once.
  const isRepeat = ({ shard, to, outcome }: MoveReport) =>
    shard === report.shard && to === report.to && outcome === 'given-up'
  const before = reports.findIndex(isRepeat)
  if (before >= 0) reports.splice(before, 1)
  reports.push(report)
  if (reports.length > keptReports) reports.shift()
}
