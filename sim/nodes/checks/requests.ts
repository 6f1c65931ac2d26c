/**
 * The request ledger records every client request and its outcome, and compares both with the log.
 *
 * - K3: One call takes effect at most once, whatever request ids it was sent with.
 * - K4: An acknowledged write is in the log with the same response, and a failed write has no effect. Unknown outcomes
 *   are resolved from the log.
 * - K5: Every key that `get` or `getMany` returns matches the log at the position that the response names.
 * - K6: Every page of a scan matches the log of its group at a single point in time.
 *
 * Invariant: the ledger only observes. It sits between an operation and its caller and forwards everything unchanged.
 */

import { fromLatin1, toLatin1 } from '../../../src/base/bytes.js'
import { ConditionFailedError, InvalidArgumentError, OutcomeUnknownError } from '../../../src/base/errors.js'
import type { WriteOutcome } from '../../../src/kv/backend.js'
import type { ReadPosition } from '../../../src/kv/kv.js'
import { CommandStatus, CommandType, metaGroup, metaShard } from '../../../src/protocol/entries/command.js'
import { actionOf, StepAction } from '../../../src/protocol/entries/commit-step.js'
import { rivalsPrefixOf } from '../../../src/protocol/keys/lock-entries.js'
import { shardOf } from '../../../src/protocol/keys/sharding.js'
import { Consistency, type ReadResult, ScanForm, type ScanPage } from '../../../src/protocol/messages/kv-protocol.js'
import { GroupRoute } from '../../../src/shard/client/group-route.js'
import { OperationSender } from '../../../src/shard/client/operation-sender.js'
import type {
  Operation,
  ReadOperation,
  ScanOperation,
  TtlOperation,
  WriteOperation,
} from '../../../src/shard/client/operations.js'
import type { History, Operation as HistoryLine } from '../../../src/testing/history.js'
import { KvStore } from '../../../src/view/kv-store.js'
import { InvariantViolation, type ViolationCode } from '../../violation.js'
import type { Seams } from '../seams.js'
import { SimulatedProcess, type World } from '../world.js'
import type { NodeInvariants } from './checker.js'
import type { Effect, Event, KnownRequest } from './effects.js'
import { stateAt } from './known-order.js'
import { describeBody, requestName } from './reference.js'
import { contendedKey } from './reference-steps.js'

/** A write remains `waiting` if its process died or the run ended first. */
type Outcome = 'waiting' | 'done' | 'refused' | 'not-done' | 'unknown'

interface TrackedWrite {
  readonly process: SimulatedProcess
  readonly operation: WriteOperation
  /** The sequence numbers with which the write was sent or queued. */
  readonly sequences: Set<number>
  /** The write's records in the history. Empty if the write is not recorded there. */
  readonly records: readonly HistoryLine[]
  readonly requestedUs: number
  acknowledgedUs: number
  outcome: Outcome
  response: { readonly version: number; readonly revision: number; readonly bodyText: string | undefined } | null
}

const describe = ({ operation: { group, shard, key, type }, process, sequences, outcome }: TrackedWrite): string =>
  `The ${['', 'put', 'delete', 'transaction', 'increment', 'lease', 'step', 'guard'][type]} of ${Buffer.from(key)} by ${process.name} (group ${group}, shard ${shard}, sequence ${[...sequences]}, ${outcome})`

/** Returns the outcome that an error implies for the caller. */
function outcomeOf({ type, value }: WriteOperation, error: unknown): Outcome {
  // Of a transaction's steps, only the commit has an outcome that reaches a caller.
  if (type === CommandType.step && actionOf(value!) !== StepAction.commit) return 'unknown'
  if (error instanceof OutcomeUnknownError) return 'unknown'
  // A lost lease is not counted as a refusal: it can also make the caller stop waiting, as locks do, with no entry in
  // any log.
  return error instanceof ConditionFailedError || error instanceof InvalidArgumentError ? 'refused' : 'not-done'
}

export class RequestLedger {
  readonly #world: World
  readonly #shards: number
  readonly #checker: NodeInvariants
  readonly #history: History
  readonly #writes: TrackedWrite[] = []
  readonly #byResolve = new WeakMap<object, TrackedWrite>()
  /** The random values that each process generated with the length of a session id. */
  readonly #sessionIds = new WeakMap<SimulatedProcess, Uint8Array[]>()
  /** The times at which writes were requested, and at which clients observed them through a response or a read. */
  readonly requested: Event[] = []
  readonly observed: Event[] = []
  /** The history records before this position belong to earlier operations. */
  #recordsSeen = 0

  constructor(world: World, checker: NodeInvariants, history: History, shards: number) {
    this.#shards = shards
    this.#world = world
    this.#checker = checker
    this.#history = history
  }

  observe(seams: Seams): void {
    const ledger = this
    const onRandomBytes = (process: SimulatedProcess, bytes: Uint8Array) => {
      if (bytes.length !== 8) return
      const sessionIds = this.#sessionIds.get(process)
      if (sessionIds === undefined) this.#sessionIds.set(process, [bytes.slice()])
      else sessionIds.push(bytes.slice())
    }
    seams.replace(SimulatedProcess, 'randomBytes', (randomBytes) => {
      return function (length) {
        const bytes = randomBytes.call(this, length)
        onRandomBytes(this, bytes)
        return bytes
      }
    })
    // A write that the client rejects without sending it, as it does after a lease has ended, may leave its records
    // open. They must not be attributed to the next operation.
    for (const method of ['put', 'delete', 'increment', 'txn', 'batch'] as const) {
      seams.replace(KvStore, method, (call) => {
        return function (this: KvStore, ...args: unknown[]) {
          const result = Reflect.apply(call, this, args)
          ledger.#recordsSeen = ledger.#history.operations.length
          return result
        }
      })
    }
    // An operation is fully built, and has no response yet, when it is first added to its group's route.
    let unseen: Operation | null = null
    seams.replace(OperationSender, 'send', (send) => {
      return function (operation, options) {
        unseen = operation
        return send.call(this, operation, options)
      }
    })
    const onAdd = ({ kind, resolve, ...operation }: Operation) => {
      if (kind === 'write') this.#byResolve.get(resolve)?.sequences.add((operation as WriteOperation).sequence)
    }
    seams.replace(GroupRoute, 'add', (add) => {
      return function (operation) {
        if (operation === unseen) Object.assign(operation, ledger.#track({ ...operation }))
        unseen = null
        onAdd(operation)
        return add.call(this, operation)
      }
    })
  }

  /** Records a violation in the world without throwing into production code. */
  #violation(invariant: ViolationCode, message: string): void {
    try {
      this.#checker.violation(invariant, message)
    } catch (error) {
      if (!(error instanceof InvariantViolation)) throw error
    }
  }

  #track(operation: Operation): Operation {
    const { operations } = this.#history
    // Find the records that were started for this operation in the current tick. Operations that were rejected before
    // they got here have already ended.
    const records = operations.slice(this.#recordsSeen).filter(({ ret, op }) => ret === null && op !== 'get')
    this.#recordsSeen = operations.length
    const process = this.#world.current
    if (process === null) return operation
    switch (operation.kind) {
      case 'write':
        return this.#trackWrite(process, operation, records)
      case 'read':
        return this.#trackRead(operation)
      case 'scan':
        return this.#trackScan(operation)
      case 'watch':
        // Watches are checked in watchers.ts, because their guarantees span many responses.
        return operation
      case 'validate':
      case 'reserve':
      case 'pin':
      case 'pinnedRead':
      case 'archive':
        return operation
      case 'ttl':
        return this.#trackTtlRead(operation)
      default:
        return operation satisfies never
    }
  }

  #trackWrite(process: SimulatedProcess, operation: WriteOperation, records: readonly HistoryLine[]): WriteOperation {
    const tracked: TrackedWrite = {
      process,
      operation,
      sequences: new Set([operation.sequence]),
      records,
      requestedUs: this.#world.nowUs,
      acknowledgedUs: 0,
      outcome: 'waiting',
      response: null,
    }
    this.#writes.push(tracked)
    const resolve = (response: WriteOutcome) => {
      tracked.outcome = 'done'
      tracked.acknowledgedUs = this.#world.nowUs
      tracked.response = {
        version: response.version,
        revision: response.revision,
        bodyText: describeBody(operation, response),
      }
      operation.resolve(response)
    }
    const reject = (error: unknown) => {
      tracked.outcome = outcomeOf(operation, error)
      operation.reject(error)
    }
    this.#byResolve.set(resolve, tracked)
    return { ...operation, resolve, reject }
  }

  /** Whether a put has joined the queue of a lock, and that queue has had this length while the entry was in it. */
  #isQueueLength(put: Effect | undefined, bodyText: string | undefined): boolean {
    const prefix = put && rivalsPrefixOf(put.key)
    if (prefix === undefined || bodyText?.length !== 1) return false
    const queue = [...this.#checker.writes].filter(([key]) => key.startsWith(prefix))
    return queue
      .flatMap(([, writes]) => writes)
      .some(({ revision }) => {
        const present = queue.filter(([, writes]) => writes.findLast((write) => write.revision <= revision)?.version)
        return present.length === bodyText.charCodeAt(0) && present.some(([key]) => key === put!.key)
      })
  }

  #trackRead(operation: ReadOperation): ReadOperation {
    let position: ReadPosition | null = null
    const onPosition = (reported: ReadPosition) => {
      position = reported
      operation.onPosition?.(reported)
    }
    const resolve = (result: ReadResult | undefined) => {
      this.#checkRead(toLatin1(operation.key), result, position, operation.consistency === Consistency.stale)
      operation.resolve(result)
    }
    return { ...operation, onPosition, resolve }
  }

  #checkRead(key: string, found: ReadResult | undefined, position: ReadPosition | null, isStale: boolean): void {
    if (position === null)
      return this.#violation('K5', `A read of ${key} does not report the log position that it reflects`)
    const { reference } = this.#checker.group(position.group)
    const shard = position.group === metaGroup ? metaShard : shardOf(fromLatin1(key), this.#shards)
    if (!reference.serves(shard, position.index))
      return this.#violation(
        'S1',
        `Group ${position.group} serves a read of ${key} at index ${position.index}, where it does not own shard ${shard}`,
      )
    const expected = stateAt(reference.writes.get(key) ?? [], position.index)
    if (
      found?.version === expected?.version &&
      found?.revision === expected?.revision &&
      (!found || toLatin1(found.value) === expected?.value)
    ) {
      // Stale reads make no ordering guarantee and do not wait.
      if (expected !== undefined && !isStale) this.observed.push({ ...expected.doneAt, atUs: this.#world.nowUs })
      return this.#checker.reach('read-checked')
    }
    this.#violation(
      'K5',
      `A read of ${key} at index ${position.index} of group ${position.group} returns version ${found?.version}, but the log has version ${expected?.version}`,
    )
  }

  #trackTtlRead(operation: TtlOperation): TtlOperation {
    let position: ReadPosition | null = null
    const onPosition = (reported: ReadPosition) => {
      position = reported
      operation.onPosition?.(reported)
    }
    const resolve = (leftMs: number | undefined) => {
      this.#checkTtl(toLatin1(operation.request.key), leftMs, position)
      operation.resolve(leftMs)
    }
    return { ...operation, onPosition, resolve }
  }

  /** Checks a reported TTL. It can be shorter than the log implies, because time keeps passing, but never longer. */
  #checkTtl(key: string, leftMs: number | undefined, position: ReadPosition | null): void {
    if (position === null)
      return this.#violation('K5', `A TTL read of ${key} does not report the log position that it reflects`)
    const expectedMs = this.#checker.group(position.group).reference.timeLeftMs(key, position.index)
    const expires = expectedMs !== undefined && expectedMs < Number.POSITIVE_INFINITY
    if (expires ? leftMs !== undefined && leftMs >= 0 && leftMs <= Math.max(expectedMs, 0) : leftMs === expectedMs) {
      return this.#checker.reach(expires ? 'time-left-checked' : 'lifetime-checked')
    }
    this.#violation(
      'K5',
      `A TTL read of ${key} returns ${leftMs} ms at index ${position.index} of group ${position.group}, but the log has ${expectedMs} ms`,
    )
  }

  #trackScan(operation: ScanOperation): ScanOperation {
    const resolve = (page: ScanPage) => {
      this.#checkPage(operation, page)
      operation.resolve(page)
    }
    return { ...operation, resolve }
  }

  #checkPage({ group, request }: ScanOperation, { entries, count, more, last, appliedIndex }: ScanPage): void {
    const { gte, lt, reverse, form, shards } = request
    const expected: [key: string, version: number, revision: number, value: string | null][] = []
    for (const [key, writes] of this.#checker.group(group).reference.writes) {
      if (shards?.includes(shardOf(fromLatin1(key), this.#shards)) === false) continue
      if (key < toLatin1(gte) || (lt !== null && key >= toLatin1(lt))) continue
      const state = stateAt(writes, appliedIndex)
      if (state !== undefined)
        expected.push([key, state.version, state.revision, form === ScanForm.entries ? state.value : ''])
    }
    expected.sort(([one], [other]) => (one < other !== reverse ? -1 : 1))
    const page = expected.slice(0, count)
    const actual = entries.map(({ key, version, revision, value }) => [
      toLatin1(key),
      version,
      revision,
      toLatin1(value),
    ])
    const isComplete = count <= expected.length && (more || count === expected.length)
    const isCorrect = isComplete && (last === null ? count === 0 : toLatin1(last) === page.at(-1)?.[0])
    if (isCorrect && (form === ScanForm.count || JSON.stringify(actual) === JSON.stringify(page)))
      return this.#checker.reach('page-checked')
    this.#violation(
      'K6',
      `A page of group ${group} at index ${appliedIndex} has ${count} entries (more: ${more}) ${JSON.stringify(actual.map((entry) => entry.slice(0, 3)))}, but the log has ${JSON.stringify(expected.map((entry) => entry.slice(0, 3)))}`,
    )
  }

  /** Returns the requests in the log that were sent for this write. */
  #known({ process, operation: { shard }, sequences }: TrackedWrite): KnownRequest[] {
    const found = new Set<KnownRequest>()
    for (const session of this.#sessionIds.get(process) ?? []) {
      for (const sequence of sequences) {
        // Search all groups, because a shard's requests move with it.
        for (const [, { reference }] of this.#checker.groups) {
          const request = reference.requests.get(requestName(session, shard, sequence))
          if (request !== undefined) found.add(request)
        }
      }
    }
    return [...found]
  }

  /** Checks every caller's outcome at the end of a run, and resolves the unknown outcomes in the history. */
  check(): void {
    for (const tracked of this.#writes) this.#checkWrite(tracked)
  }

  #checkWrite(tracked: TrackedWrite): void {
    const settled = new Set<HistoryLine>()
    const known = this.#known(tracked)
    const effective = known.filter(({ effects }) => effects.length > 0)
    if (effective.length > 1) {
      return this.#checker.violation(
        'K3',
        `${describe(tracked)} took effect ${effective.length} times, at ${effective.map(({ doneAt }) => JSON.stringify(doneAt))}`,
      )
    }
    const effects = effective[0]?.effects ?? []
    if (effective[0] !== undefined) {
      const { doneAt } = effective[0]
      this.requested.push({ ...doneAt, atUs: tracked.requestedUs })
      if (tracked.outcome === 'done') this.observed.push({ ...doneAt, atUs: tracked.acknowledgedUs })
    }
    const { outcome, response } = tracked
    switch (outcome) {
      case 'done': {
        const { version, revision, bodyText } = response!
        const matches = ({ response: actual }: KnownRequest) =>
          (actual.status === CommandStatus.ok || actual.status === CommandStatus.absent) &&
          actual.version === version &&
          actual.revision === revision &&
          // The leader adds the key to a conflict that it has marked.
          (actual.bodyText === bodyText || bodyText === contendedKey || this.#isQueueLength(effects[0], bodyText))
        if (!known.some(matches)) {
          return this.#checker.violation(
            'K4',
            `${describe(tracked)} returned ${JSON.stringify(response)}, but the log has ${JSON.stringify(known)}`,
          )
        }
        break
      }
      case 'refused':
        if (known.length === 0 || effects.length > 0) {
          return this.#checker.violation(
            'K4',
            `${describe(tracked)} was refused, but the log has ${JSON.stringify(known)}`,
          )
        }
        break
      case 'not-done':
        if (effects.length > 0)
          return this.#checker.violation(
            'K4',
            `${describe(tracked)} was reported as having no effect, but the log has ${JSON.stringify(known)}`,
          )
        break
      default:
        this.#checker.reach(effects.length > 0 ? 'doubt-was-done' : 'doubt-was-not-done')
    }
    // Both branches of a transaction may write the same key. Match effects to the records that are known to have
    // succeeded first, and the remaining effects to records with an unknown outcome.
    const left = [...effects]
    for (const result of ['ok', 'unknown', 'failed', 'condition-failed']) {
      for (const record of tracked.records.filter((each) => each.result === result && !settled.has(each))) {
        settled.add(record)
        this.#settle(tracked, record, left)
      }
    }
  }

  /** Completes a history record from the log, or reports a violation if the two disagree. */
  #settle(tracked: TrackedWrite, record: HistoryLine, left: Effect[]): void {
    const at = left.findIndex(({ key, version }) => key === record.key && (version === 0) === (record.op === 'delete'))
    const [effect] = at < 0 ? [] : left.splice(at, 1)
    switch (record.result) {
      case 'unknown':
        record.result = effect === undefined ? 'failed' : 'ok'
        break
      case 'failed':
      case 'condition-failed':
        if (effect !== undefined)
          this.#checker.violation('K4', `${describe(tracked)} is recorded as ${record.result}, but had an effect`)
        return
      case 'ok':
        if (effect !== undefined && (record.version ?? effect.version) !== effect.version) {
          return this.#checker.violation(
            'K2',
            `${describe(tracked)} is recorded with version ${record.version}, but the log has version ${effect.version}`,
          )
        }
        if (effect === undefined && (record.op === 'put' || record.deleted === true)) {
          return this.#checker.violation(
            'K4',
            `${describe(tracked)} is recorded as successful, but had no effect on ${record.key}`,
          )
        }
        break
      default:
        record.result satisfies never
    }
    if (record.op === 'delete') {
      record.deleted = effect !== undefined
      record.version = 0
    }
    if (effect === undefined) return
    record.version = effect.version
    record.revision = effect.revision
    if (record.op === 'put' && record.value === null) record.value = effect.value
  }
}
