/** Describes disk space for the findings. It is a problem only once writes are refused, and never affects readiness. */
import { describeSpace } from '../engine/space/space-monitor.js'
import type { NodeStatus } from './node-status.js'

export function spaceWarnings({ diskSpace }: Pick<NodeStatus, 'diskSpace'>): string[] {
  return diskSpace === undefined || diskSpace.state === 'ok' ? [] : [describeSpace(diskSpace)]
}

export function spaceProblems({ fullGroups = [] }: Pick<NodeStatus, 'fullGroups'>): string[] {
  if (fullGroups.length === 0) return []
  const subject = fullGroups.length === 1 ? `group ${fullGroups[0]} refuses` : `groups ${fullGroups.join(', ')} refuse`
  return [`${subject} writes that add data, because too few members have disk space; reads and deletes still work`]
}
