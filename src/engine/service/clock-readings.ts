/**
 * Reads the wall clocks of a group's members, and compares them with those that the group has saved.
 *
 * Invariants:
 * 1. A clock is compared only with its own saved reading, so the clocks of different machines need not agree.
 * 2. Every uncertainty, such as the time that a response has travelled, makes the downtime shorter.
 */
import type { NodeId } from '../../base/node-id.js'
import { type SavedClocks, toSavable } from '../../protocol/entries/downtime-entry.js'
import { maxTtlMs } from '../../protocol/entries/expiry.js'

/** A saved clock is replaced once it is off by more than this. As much of each downtime is therefore not counted. */
export const toleranceMs = 250

/** The bounds of a node's wall clock minus the log time. They differ by the duration of the request. */
export interface Reading {
  readonly minMs: number
  readonly maxMs: number
}

export type Readings = ReadonlyMap<NodeId, Reading>

/** Returns the reading of a wall clock that was read between two log times. */
export function readingOf(wallClockMs: number, fromMs: number, untilMs = fromMs): Reading {
  return { minMs: toSavable(wallClockMs - untilMs), maxMs: toSavable(wallClockMs - fromMs) }
}

/** Returns the downtime that a node's reading confirms. A clock that went back, or was never saved, confirms none. */
export function confirmedMs(saved: SavedClocks, node: NodeId, { minMs }: Reading): number {
  const gapMs = minMs - (saved.get(node) ?? Number.POSITIVE_INFINITY) - toleranceMs
  // No key has a longer TTL, and the limit keeps a wildly wrong clock from overflowing the stored deadlines.
  return Math.min(Math.max(gapMs, 0), maxTtlMs + 1)
}

/** Whether a reading differs from the saved clock, or none was saved. */
export function hasDrifted(saved: SavedClocks, readings: Readings): boolean {
  return [...readings].some(([node, { minMs, maxMs }]) => {
    const savedMs = saved.get(node)
    return savedMs === undefined || savedMs < minMs - toleranceMs || savedMs > maxMs + toleranceMs
  })
}

/**
 * Returns the clocks to save. That of a member without a reading advances as far as any other has. Otherwise the member
 * would later confirm time that has been counted already.
 */
export function clocksToSave(saved: SavedClocks, readings: Readings, members: readonly NodeId[]): SavedClocks {
  const advanceMs = Math.max(0, ...[...readings].map(([node, { maxMs }]) => maxMs - (saved.get(node) ?? maxMs)))
  const clocks = new Map<NodeId, number>()
  for (const [node, savedMs] of saved) if (members.includes(node)) clocks.set(node, toSavable(savedMs + advanceMs))
  for (const [node, { maxMs }] of readings) clocks.set(node, maxMs)
  return clocks
}
