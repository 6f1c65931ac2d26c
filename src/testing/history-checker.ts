/**
 * The history checker tests for linearizability (Herlihy and Wing, 1990). It searches for a sequential order of all
 * operations that a single store could have produced, with each operation taking effect between its call and its
 * response. Keys are checked separately, which is sufficient because linearizability is a local property.
 *
 * The search is Lowe's just-in-time linearization ("Testing for linearizability", 2017). It visits calls and responses
 * in time order, and maintains the set of all configurations that are possible at that point. A configuration is a
 * state together with the operations that have been linearized although their responses have not arrived yet. At its
 * response, an operation must be linearized, after as few other operations as necessary. If that is impossible, the
 * history has a violation, and the report describes that point. Memory use grows with the concurrency of the history,
 * not with its length.
 *
 * Invariants:
 * 1. An operation that does not change the state is linearized as soon as it is legal, which never rules out a valid
 *    order.
 * 2. Equal configurations are stored once. A configuration is dropped if another has the same state but has used only a
 *    subset of its optional writes (those with an unknown outcome).
 * 3. Exhausting the search budget is reported as a failure, never as a pass.
 */

import { checkOptions, checkSurplus } from '../base/options/options.js'
import type { Operation } from './history.js'
import {
  initialState,
  isConditionObsolete,
  type KeyOperation,
  type KeyState,
  prepare,
  step,
  unreadValue,
} from './history-model.js'
import { testingShapes } from './option-shapes.js'

export interface CheckOptions {
  /** The maximum number of configurations to explore, across all keys. Default: 5 million. */
  readonly maxConfigurations?: number | undefined
}

/** Statistics if the history is linearizable. Otherwise, the first key that failed and a report. */
export type CheckResult =
  | { readonly ok: true; readonly operations: number; readonly keys: number; readonly configurations: number }
  | {
      readonly ok: false
      readonly reason: 'not-linearizable' | 'out-of-budget'
      readonly key: string
      readonly message: string
    }

/**
 * Checks whether a history is linearizable. The operations may be in any order, but their times must come from one
 * clock.
 */
export function checkHistory(operations: readonly Operation[], options: CheckOptions = {}): CheckResult {
  const byKey = new Map<string, Operation[]>()
  for (const operation of operations) {
    const list = byKey.get(operation.key)
    if (list === undefined) byKey.set(operation.key, [operation])
    else list.push(operation)
  }
  const budget = { left: options.maxConfigurations ?? 5_000_000 }
  const allowed = budget.left
  for (const [key, list] of byKey) {
    const failure = checkKey(list, budget)
    if (failure !== null) return { ok: false, key, ...failure }
  }
  return { ok: true, operations: operations.length, keys: byKey.size, configurations: allowed - budget.left }
}

/**
 * Throws an Error with a report if the history is not linearizable, or if the search exceeds `maxConfigurations`.
 * The operations may be in any order, but their times must come from one clock.
 *
 * @example
 * assertLinearizable(history.operations)
 */
export function assertLinearizable(operations: readonly Operation[], options: CheckOptions = {}): void {
  checkSurplus('assertLinearizable', 2, arguments)
  const result = checkHistory(operations, checkOptions(testingShapes.assertLinearizable, options))
  if (!result.ok)
    throw new Error(
      `The history is ${result.reason === 'out-of-budget' ? 'undecided' : 'not linearizable'} at key "${result.key}": ${result.message}`,
    )
}

interface Configuration {
  readonly state: KeyState
  /** The indexes of the operations that were linearized before their responses, in ascending order. */
  readonly linearized: readonly number[]
}

type Failure = { readonly reason: 'not-linearizable' | 'out-of-budget'; readonly message: string }

function checkKey(source: readonly Operation[], budget: { left: number }): Failure | null {
  const operations = prepare([...source].sort((left, right) => left.call - right.call))
  const neverDeleted = !operations.some(({ kind, conditionFailed }) => kind === 'delete' && !conditionFailed)
  const pendingPure: KeyOperation[] = []
  const pendingWrites: KeyOperation[] = []
  let configurations: Configuration[] = [{ state: initialState, linearized: [] }]

  /**
   * Linearizes the pending read-only operations that are legal in this state, and forgets optional writes that can no
   * longer have an effect.
   */
  const settle = (state: KeyState, linearized: readonly number[]): Configuration => {
    let result = linearized
    for (const operation of pendingPure) {
      if (!result.includes(operation.index) && step(state, operation) !== null) result = insert(result, operation.index)
    }
    const isObsolete = (index: number) => {
      const operation = operations[index] as KeyOperation
      return !operation.mandatory && isConditionObsolete(state, operation, neverDeleted)
    }
    return { state, linearized: result.some(isObsolete) ? result.filter((index) => !isObsolete(index)) : result }
  }

  for (const event of timeline(operations)) {
    const { operation } = event
    if (event.type === 'call') {
      if (operation.pure) {
        pendingPure.push(operation)
        configurations = configurations.map(({ state, linearized }) => settle(state, linearized))
      } else {
        pendingWrites.push(operation)
      }
      continue
    }

    // At its response, the operation must be linearized in every configuration that survives.
    const reached = new ConfigurationSet(operations)
    const visited = new Set<string>()
    const stack = [...configurations]
    while (stack.length > 0) {
      const { state, linearized } = stack.pop() as Configuration
      if (linearized.includes(operation.index)) {
        reached.add({ state, linearized: linearized.filter((index) => index !== operation.index) })
        continue
      }
      let unreadTried = false
      for (const write of pendingWrites) {
        if (linearized.includes(write.index)) continue
        if (isInterchangeable(write)) {
          // These writes are equivalent, so trying the first remaining one covers them all.
          if (unreadTried) continue
          unreadTried = true
        }
        const next = step(state, write)
        // An optional write that has no effect does not need to be linearized.
        if (next === null || (next === state && !write.mandatory)) continue
        const configuration = settle(next, insert(linearized, write.index))
        const key = configurationKey(configuration)
        if (visited.has(key)) continue
        visited.add(key)
        if (budget.left-- <= 0)
          return {
            reason: 'out-of-budget',
            message: `the search exceeded maxConfigurations at ${describe(operation.source)}`,
          }
        stack.push(configuration)
      }
    }
    remove(operation.pure ? pendingPure : pendingWrites, operation)
    const before = configurations
    configurations = reached.all()
    if (configurations.length === 0)
      return {
        reason: 'not-linearizable',
        message: report(operation, before, [...pendingPure, ...pendingWrites], operations),
      }
  }
  return null
}

/** A set of configurations without duplicates, in which none is dominated by another (invariant 2). */
class ConfigurationSet {
  readonly #operations: readonly KeyOperation[]
  /** For each state and set of mandatory operations, the sets of optional writes used. No set contains another. */
  readonly #groups = new Map<
    string,
    { readonly configuration: Configuration; readonly optional: readonly number[] }[]
  >()

  constructor(operations: readonly KeyOperation[]) {
    this.#operations = operations
  }

  add(configuration: Configuration): void {
    const isMandatory = (index: number) => (this.#operations[index] as KeyOperation).mandatory
    const mandatory = configuration.linearized.filter(isMandatory)
    const optional = configuration.linearized.filter((index) => !isMandatory(index))
    const key = configurationKey({ state: configuration.state, linearized: mandatory })
    const group = this.#groups.get(key) ?? []
    if (group.some((other) => other.optional.every((index) => optional.includes(index)))) return
    const kept = group.filter((other) => !optional.every((index) => other.optional.includes(index)))
    kept.push({ configuration, optional })
    this.#groups.set(key, kept)
  }

  all(): Configuration[] {
    return [...this.#groups.values()].flatMap((group) => group.map(({ configuration }) => configuration))
  }
}

/**
 * Whether this is an unconditional put with an unknown outcome whose value was never read. All such puts are
 * equivalent.
 */
function isInterchangeable(operation: KeyOperation): boolean {
  const { kind, mandatory, value, ifVersion, ifRevision } = operation
  return kind === 'put' && !mandatory && value === unreadValue && ifVersion === undefined && ifRevision === undefined
}

interface TimelineEvent {
  readonly type: 'call' | 'response'
  readonly operation: KeyOperation
  readonly atMs: number
}

/**
 * All calls, and the responses of mandatory operations, in time order. Calls come first among equal times, so that
 * operations whose order is unclear count as concurrent.
 */
function timeline(operations: readonly KeyOperation[]): TimelineEvent[] {
  const events: TimelineEvent[] = []
  for (const operation of operations) {
    events.push({ type: 'call', operation, atMs: operation.source.call })
    if (operation.mandatory)
      events.push({ type: 'response', operation, atMs: operation.source.ret ?? Number.POSITIVE_INFINITY })
  }
  return events.sort((left, right) => {
    if (left.atMs !== right.atMs) return left.atMs - right.atMs
    return left.type === right.type ? 0 : left.type === 'call' ? -1 : 1
  })
}

function configurationKey({ state, linearized }: Configuration): string {
  return `${state.version},${state.value},${state.revision},${state.floor}|${linearized.join()}`
}

function insert(sorted: readonly number[], value: number): number[] {
  const result = [...sorted]
  let position = result.length
  while (position > 0 && (result[position - 1] as number) > value) position--
  result.splice(position, 0, value)
  return result
}

function remove(list: KeyOperation[], operation: KeyOperation): void {
  list.splice(list.indexOf(operation), 1)
}

function describe(operation: Operation): string {
  return JSON.stringify(operation)
}

function report(
  operation: KeyOperation,
  before: readonly Configuration[],
  pending: readonly KeyOperation[],
  operations: readonly KeyOperation[],
): string {
  const values = new Map(operations.map(({ value, source }) => [value, source.value]))
  const states = before
    .slice(0, 5)
    .map(
      ({ state }) =>
        `version ${state.version} = ${state.value === unreadValue ? 'a value that no get returned' : JSON.stringify(values.get(state.value) ?? null)}`,
    )
  const lines = [`no order explains the response of ${describe(operation.source)}`]
  lines.push(`possible states before it: ${states.join('; ')}`)
  const others = pending.filter((other) => other !== operation).slice(-20)
  lines.push(
    others.length === 0
      ? 'no other operation was in flight'
      : `in flight: ${others.map(({ source }) => describe(source)).join(' ')}`,
  )
  return lines.join('\n  ')
}
