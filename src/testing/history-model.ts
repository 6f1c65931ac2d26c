/**
 * The history checker's model of a single key: the sequential specification of get, put and delete, with versions,
 * conditions and revisions.
 *
 * Invariant: a step is rejected only if no real store could have taken it. If a revision is unknown because the write
 * got no response, every revision above the last known one is possible.
 */
import type { Operation } from './history.js'

/** The state of a key between two operations. */
export interface KeyState {
  /** The key's version, or 0 if it is absent. */
  readonly version: number
  /** The number that identifies the value (`KeyOperation.value`), or `absentValue` if the key is absent. */
  readonly value: number
  /**
   * The revision of the last write. It is 0 if the key is absent, and `unknownRevision` if that write got no response.
   */
  readonly revision: number
  /** The highest revision that is known to be in the past. */
  readonly floor: number
}

export const absentValue = -1
/** All values that no get has read share this number, because the checker does not need to tell them apart. */
export const unreadValue = -2
const unknownRevision = -1

export const initialState: KeyState = { version: 0, value: absentValue, revision: 0, floor: 0 }

/** An operation in the form that the checker uses. */
export interface KeyOperation {
  readonly index: number
  readonly source: Operation
  readonly kind: 'get' | 'put' | 'delete'
  readonly value: number
  readonly version: number | null
  readonly revision: number | undefined
  readonly ifVersion: number | undefined
  readonly ifRevision: number | undefined
  readonly deleted: boolean | undefined
  readonly conditionFailed: boolean
  /** Whether the operation must be linearized. It is false for a write with an unknown outcome. */
  readonly mandatory: boolean
  /** Whether the operation leaves the state unchanged wherever it is legal. */
  readonly pure: boolean
}

/**
 * Returns the state after the operation, which is the same object if nothing changes. Returns null if the operation is
 * not legal in this state.
 */
export function step(state: KeyState, operation: KeyOperation): KeyState | null {
  if (operation.kind === 'get') {
    return operation.version === state.version &&
      operation.value === state.value &&
      revisionFits(state, operation.revision)
      ? state
      : null
  }
  const condition = conditionHolds(state, operation)
  if (operation.conditionFailed) {
    if (condition === 'yes') return null
    if (operation.version !== null && operation.version !== state.version) return null
    return revisionFits(state, operation.revision) ? state : null
  }
  if (condition === 'no') return null
  if (operation.kind === 'delete' && state.version === 0) return operation.deleted === true ? null : state
  if (operation.kind === 'delete' && operation.deleted === false) return null
  const floor = Math.max(state.floor, state.revision)
  if (operation.revision !== undefined && operation.revision <= floor) return null
  const newFloor = operation.revision ?? floor
  if (operation.kind === 'delete') return { version: 0, value: absentValue, revision: 0, floor: newFloor }
  const version = state.version + 1
  if (operation.version !== null && operation.version !== version) return null
  return { version, value: operation.value, revision: operation.revision ?? unknownRevision, floor: newFloor }
}

/**
 * Whether the operation can never take effect from this state on, because its condition requires a past revision, or a
 * past version of a key that is never deleted.
 */
export function isConditionObsolete(
  state: KeyState,
  { ifVersion, ifRevision }: KeyOperation,
  neverDeleted: boolean,
): boolean {
  if (neverDeleted && ifVersion !== undefined && ifVersion < state.version) return true
  if (ifRevision === undefined || ifRevision === 0) return false
  return state.revision > 0 ? ifRevision < state.revision : ifRevision <= state.floor
}

function revisionFits(state: KeyState, revision: number | undefined): boolean {
  if (revision === undefined) return true
  return state.revision === unknownRevision ? revision > state.floor : revision === state.revision
}

function conditionHolds(state: KeyState, operation: KeyOperation): 'yes' | 'no' | 'maybe' {
  if (operation.ifVersion !== undefined && operation.ifVersion !== state.version) return 'no'
  if (operation.ifRevision === undefined) return 'yes'
  if (state.revision !== unknownRevision) return operation.ifRevision === state.revision ? 'yes' : 'no'
  return operation.ifRevision > state.floor ? 'maybe' : 'no'
}

/** Converts the operations of one key, given in call order, and omits those that reveal nothing about its state. */
export function prepare(operations: readonly Operation[]): KeyOperation[] {
  const numbers = new Map<string, number>()
  for (const { op, value, result } of operations) {
    if (op === 'get' && result === 'ok' && value !== null && !numbers.has(value)) numbers.set(value, numbers.size)
  }
  const prepared: KeyOperation[] = []
  for (const source of operations) {
    const { op, value, version, result, revision, ifVersion, ifRevision, deleted } = source
    if (result === 'failed' || (op === 'get' && result !== 'ok')) continue
    const conditionFailed = result === 'condition-failed'
    prepared.push({
      index: prepared.length,
      source,
      kind: op,
      value: value === null ? absentValue : (numbers.get(value) ?? unreadValue),
      version: op === 'delete' && !conditionFailed ? null : version,
      revision,
      ifVersion,
      ifRevision,
      deleted,
      conditionFailed,
      mandatory: result !== 'unknown',
      pure: op === 'get' || conditionFailed || (op === 'delete' && deleted === false),
    })
  }
  return prepared
}
