/**
 * Checks a history for linearizability when the order of all writes is known. The simulator has that order in the log,
 * so a few passes replace the usual search.
 *
 * The states of each key follow one another in log order. A write takes effect between its call and its response. A
 * read takes effect between its call and its response, while the state that it returned is current. The algorithm
 * places every write as early as possible: after the previous write, after its own call, and after the calls of all
 * reads of the state that it replaces. The history is linearizable if and only if no operation then ends before the
 * state that it needs begins.
 */
import type { Operation } from '../../../src/testing/history.js'

/** A write that took effect. */
export interface KnownWrite {
  /** The index in the log of its group. */
  readonly index: number
  readonly revision: number
  /** The key's new version, or 0 for a delete. */
  readonly version: number
  /** The value as a latin1 string, or null for a delete. */
  readonly value: string | null
}

interface State {
  readonly version: number
  readonly revision: number
  /** The earliest time at which the state can begin. */
  beginsMs: number
  /** The time at which the write that created the state was called, or -Infinity if the history has no such call. */
  calledMs: number
  /** The time at which the write was acknowledged. */
  acknowledgedMs: number
  /** The latest call time of any read that returned this state. */
  seenMs: number
}

/**
 * Returns the write that a read at this index must see, which is the last one up to the index. Returns undefined if
 * there is none or if it was a delete.
 */
export function stateAt<Write extends KnownWrite>(writes: readonly Write[], index: number): Write | undefined {
  const last = writes.findLast((write) => write.index <= index)
  return last === undefined || last.version === 0 ? undefined : last
}

/**
 * Checks the history of one key. Returns a description of the anomaly, or null if there is none. The caller must first
 * resolve unknown outcomes as far as the log allows.
 */
export function checkKeyHistory(operations: readonly Operation[], writes: readonly KnownWrite[]): string | null {
  const states: State[] = [{ index: 0, version: 0, revision: 0, value: null }, ...writes].map((state) => ({
    ...state,
    beginsMs: Number.NEGATIVE_INFINITY,
    calledMs: Number.NEGATIVE_INFINITY,
    acknowledgedMs: Number.POSITIVE_INFINITY,
    seenMs: Number.NEGATIVE_INFINITY,
  }))
  const byRevision = new Map(states.map((state) => [state.revision, state]))
  const readers: { operation: Operation; state: State }[] = []
  const absentReaders: Operation[] = []
  for (const operation of operations) {
    const { op, result, ret, version, revision, deleted, call } = operation
    if (result === 'failed' || result === 'unknown') continue
    const writes = result === 'ok' && (op === 'put' || (op === 'delete' && deleted !== false))
    if (
      !writes &&
      (version === 0 || op === 'delete') &&
      !(op === 'delete' && result === 'condition-failed' && version !== 0)
    ) {
      absentReaders.push(operation)
      continue
    }
    const state = revision === undefined ? undefined : byRevision.get(revision)
    if (state === undefined || (version !== null && version !== state.version))
      return `the log has no write that matches ${JSON.stringify(operation)}`
    if (writes) {
      state.calledMs = call
      state.acknowledgedMs = ret ?? Number.POSITIVE_INFINITY
    } else {
      state.seenMs = Math.max(state.seenMs, call)
      readers.push({ operation, state })
    }
  }
  const absentStates = states.filter(({ version }) => version === 0)
  // A read that found no value saw one of the states in which the key is absent. Choose the latest such state that
  // began in time, because it constrains other operations least. That can delay later states, so repeat until nothing
  // changes.
  for (;;) {
    let before = Number.NEGATIVE_INFINITY
    for (const state of states) {
      state.beginsMs = Math.max(before, state.calledMs)
      if (state.beginsMs > state.acknowledgedMs)
        return `revision ${state.revision} was acknowledged at ${state.acknowledgedMs} ms and cannot have been written before ${state.beginsMs} ms`
      before = Math.max(state.beginsMs, state.seenMs)
    }
    for (const { operation, state } of readers) {
      if (state.beginsMs > (operation.ret ?? Number.POSITIVE_INFINITY))
        return `a read returned a value that cannot have been written before ${state.beginsMs} ms: ${JSON.stringify(operation)}`
    }
    let moved = false
    for (const operation of absentReaders) {
      const state = absentStates.findLast(({ beginsMs }) => beginsMs <= (operation.ret ?? Number.POSITIVE_INFINITY))
      if (state === undefined) return `the key cannot have been absent during ${JSON.stringify(operation)}`
      if (operation.call > state.seenMs) {
        state.seenMs = operation.call
        moved = true
      }
    }
    if (!moved) return null
  }
}
