/** The finding about a process whose clock differs from the store's time. */
import type { NodeStatus } from './node-status.js'

/** Synchronized clocks stay well within this. */
const maxOffsetMs = 1000

export function clockWarnings({ clockOffsetMs = 0 }: Pick<NodeStatus, 'clockOffsetMs'>): string[] {
  if (Math.abs(clockOffsetMs) <= maxOffsetMs) return []
  const seconds = Math.round(Math.abs(clockOffsetMs) / 1000)
  const direction = clockOffsetMs > 0 ? 'ahead of' : 'behind'
  return [
    `the clock is ${seconds} s ${direction} the store's time, which is the median of the members' clocks; synchronize it`,
  ]
}
