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
import { toLatin1 } from '../../../src/base/bytes.js'
import { ConditionFailedError, InvalidArgumentError, OutcomeUnknownError } from '../../../src/base/errors.js'
import { CommandStatus, shardOf } from '../../../src/engine/kv/codec/command.js'
import { Consistency, type ReadResult, ScanForm, type ScanPage } from '../../../src/engine/kv/codec/kv-protocol.js'
import type { ReadPosition } from '../../../src/engine/kv/kv.js'
import { GroupRoute } from '../../../src/shard/client/group-route.js'
import { OperationSender } from '../../../src/shard/client/operation-sender.js'
import type {
  LifetimeOperation,
  Operation,
  ReadOperation,
  ScanOperation,
  WriteAnswer,
  WriteOperation,
} from '../../../src/shard/client/operations.js'
import type { History, Operation as HistoryLine } from '../../../src/testing/history.js'
import { InvariantViolation } from '../../core/checks/invariants.js'
import type { Event } from '../clients/backups.js'
import type { Seams } from '../seams.js'
import { SimulatedProcess, type World } from '../world.js'
import type { NodeInvariants } from './checker.js'
import { stateAt } from './known-order.js'
import { type Effect, type KnownRequest, requestName, toldBy } from './reference.js'

/** A write remains `waiting` if its process died or the run ended first. */
type Outcome = 'waiting' | 'done' | 'refused' | 'not-done' | 'unknown'

interface AskedWrite {
  readonly process: SimulatedProcess
  readonly operation: WriteOperation
  /** The sequence numbers with which the write was sent or queued. */
  readonly sequences: Set<number>
  /** The write's records in the history. Empty if the write is not recorded there. */
  readonly lines: readonly HistoryLine[]
  readonly askedUs: number
  toldUs: number
  outcome: Outcome
  answer: { readonly version: number; readonly revision: number; readonly told: string | undefined } | null
}

const describe = ({ operation: { group, shard, key, type }, process, sequences, outcome }: AskedWrite): string =>
  `The ${['', 'put', 'delete', 'transaction', 'increment', 'lease'][type]} of ${Buffer.from(key)} by ${process.name} (group ${group}, shard ${shard}, sequence ${[...sequences]}, ${outcome})`

/** Returns the outcome that an error implies for the caller. */
function outcomeOf(error: unknown): Outcome {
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
  readonly #writes: AskedWrite[] = []
  readonly #byResolve = new WeakMap<object, AskedWrite>()
  /** The random values that each process generated with the length of a session id. */
  readonly #draws = new WeakMap<SimulatedProcess, Uint8Array[]>()
  /** The times at which writes were requested, and at which clients observed them through a response or a read. */
  readonly asked: Event[] = []
  readonly told: Event[] = []
  /** The history records before this position belong to earlier operations. */
  #linesSeen = 0

  constructor(world: World, checker: NodeInvariants, history: History, shards: number) {
    this.#shards = shards
    this.#world = world
    this.#checker = checker
    this.#history = history
  }

  observe(seams: Seams): void {
    const ledger = this
    const onDraw = (process: SimulatedProcess, bytes: Uint8Array) => {
      if (bytes.length !== 8) return
      const draws = this.#draws.get(process)
      if (draws === undefined) this.#draws.set(process, [bytes.slice()])
      else draws.push(bytes.slice())
    }
    seams.replace(SimulatedProcess, 'randomBytes', (randomBytes) => {
      return function (length) {
        const bytes = randomBytes.call(this, length)
        onDraw(this, bytes)
        return bytes
      }
    })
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
        if (operation === unseen) Object.assign(operation, ledger.#asked({ ...operation }))
        unseen = null
        onAdd(operation)
        return add.call(this, operation)
      }
    })
  }

  /** Records a violation in the world without throwing into production code. */
  #violation(invariant: string, message: string): void {
    try {
      this.#checker.violation(invariant, message)
    } catch (error) {
      if (!(error instanceof InvariantViolation)) throw error
    }
  }

  #asked(operation: Operation): Operation {
    const { operations } = this.#history
    // Find the records that were started for this operation in the current tick. Operations that were rejected before
    // they got here have already ended.
    const lines = operations.slice(this.#linesSeen).filter(({ ret, op }) => ret === null && op !== 'get')
    this.#linesSeen = operations.length
    const process = this.#world.current
    if (process === null) return operation
    switch (operation.kind) {
      case 'write':
        return this.#askedWrite(process, operation, lines)
      case 'read':
        return this.#askedRead(operation)
      case 'scan':
        return this.#askedScan(operation)
      case 'watch':
        // Watches are checked in watchers.ts, because their guarantees span many responses.
        return operation
      case 'lifetime':
        return this.#askedLifetime(operation)
      default:
        return operation satisfies never
    }
  }

  #askedWrite(process: SimulatedProcess, operation: WriteOperation, lines: readonly HistoryLine[]): WriteOperation {
    const asked: AskedWrite = {
      process,
      operation,
      sequences: new Set([operation.sequence]),
      lines,
      askedUs: this.#world.nowUs,
      toldUs: 0,
      outcome: 'waiting',
      answer: null,
    }
    this.#writes.push(asked)
    const resolve = (answer: WriteAnswer) => {
      asked.outcome = 'done'
      asked.toldUs = this.#world.nowUs
      asked.answer = { version: answer.version, revision: answer.revision, told: toldBy(operation, answer.body) }
      operation.resolve(answer)
    }
    const reject = (error: unknown) => {
      asked.outcome = outcomeOf(error)
      operation.reject(error)
    }
    this.#byResolve.set(resolve, asked)
    return { ...operation, resolve, reject }
  }

  #askedRead(operation: ReadOperation): ReadOperation {
    let position: ReadPosition | null = null
    const onPosition = (told: ReadPosition) => {
      position = told
      operation.onPosition?.(told)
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
    const wanted = stateAt(reference.writes.get(key) ?? [], position.index)
    if (
      found?.version === wanted?.version &&
      found?.revision === wanted?.revision &&
      (!found || toLatin1(found.value) === wanted?.value)
    ) {
      // Stale reads make no ordering guarantee and do not wait.
      if (wanted !== undefined && !isStale) this.told.push({ ...wanted.doneAt, atUs: this.#world.nowUs })
      return this.#checker.reach('read-checked')
    }
    this.#violation(
      'K5',
      `A read of ${key} at index ${position.index} of group ${position.group} returns version ${found?.version}, but the log has version ${wanted?.version}`,
    )
  }

  #askedLifetime(operation: LifetimeOperation): LifetimeOperation {
    let position: ReadPosition | null = null
    const onPosition = (told: ReadPosition) => {
      position = told
      operation.onPosition?.(told)
    }
    const resolve = (leftMs: number | undefined) => {
      this.#checkLifetime(toLatin1(operation.request.key), leftMs, position)
      operation.resolve(leftMs)
    }
    return { ...operation, onPosition, resolve }
  }

  /** Checks a reported TTL. It can be shorter than the log implies, because time keeps passing, but never longer. */
  #checkLifetime(key: string, leftMs: number | undefined, position: ReadPosition | null): void {
    if (position === null)
      return this.#violation('K5', `A TTL read of ${key} does not report the log position that it reflects`)
    const wantedMs = this.#checker.group(position.group).reference.timeLeftMs(key, position.index)
    const isEnding = wantedMs !== undefined && wantedMs < Number.POSITIVE_INFINITY
    if (isEnding ? leftMs !== undefined && leftMs >= 0 && leftMs <= Math.max(wantedMs, 0) : leftMs === wantedMs) {
      return this.#checker.reach(isEnding ? 'time-left-checked' : 'lifetime-checked')
    }
    this.#violation(
      'K5',
      `A TTL read of ${key} returns ${leftMs} ms at index ${position.index} of group ${position.group}, but the log has ${wantedMs} ms`,
    )
  }

  #askedScan(operation: ScanOperation): ScanOperation {
    const resolve = (page: ScanPage) => {
      this.#checkPage(operation, page)
      operation.resolve(page)
    }
    return { ...operation, resolve }
  }

  #checkPage({ group, request }: ScanOperation, { entries, count, more, last, appliedIndex }: ScanPage): void {
    const { gte, lt, reverse, form, shards } = request
    const wanted: [key: string, version: number, revision: number, value: string | null][] = []
    for (const [key, writes] of this.#checker.group(group).reference.writes) {
      if (shards?.includes(shardOf(Buffer.from(key), this.#shards)) === false) continue
      if (key < toLatin1(gte) || (lt !== null && key >= toLatin1(lt))) continue
      const state = stateAt(writes, appliedIndex)
      if (state !== undefined)
        wanted.push([key, state.version, state.revision, form === ScanForm.entries ? state.value : ''])
    }
    wanted.sort(([one], [other]) => (one < other !== reverse ? -1 : 1))
    const page = wanted.slice(0, count)
    const given = entries.map(({ key, version, revision, value }) => [
      toLatin1(key),
      version,
      revision,
      toLatin1(value),
    ])
    const isWhole = count <= wanted.length && (more || count === wanted.length)
    const isRight = isWhole && (last === null ? count === 0 : toLatin1(last) === page.at(-1)?.[0])
    if (isRight && (form === ScanForm.count || JSON.stringify(given) === JSON.stringify(page)))
      return this.#checker.reach('page-checked')
    this.#violation(
      'K6',
      `A page of group ${group} at index ${appliedIndex} has ${count} entries (more: ${more}) ${JSON.stringify(given.map((entry) => entry.slice(0, 3)))}, but the log has ${JSON.stringify(wanted.map((entry) => entry.slice(0, 3)))}`,
    )
  }

  /** Returns the requests in the log that were sent for this write. */
  #known({ process, operation: { shard }, sequences }: AskedWrite): KnownRequest[] {
    const found = new Set<KnownRequest>()
    for (const session of this.#draws.get(process) ?? []) {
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
  judge(): void {
    for (const asked of this.#writes) this.#judge(asked)
  }

  #judge(asked: AskedWrite): void {
    const settled = new Set<HistoryLine>()
    const known = this.#known(asked)
    const effective = known.filter(({ effects }) => effects.length > 0)
    if (effective.length > 1) {
      return this.#checker.violation(
        'K3',
        `${describe(asked)} took effect ${effective.length} times, at ${effective.map(({ doneAt }) => JSON.stringify(doneAt))}`,
      )
    }
    const effects = effective[0]?.effects ?? []
    if (effective[0] !== undefined) {
      const { doneAt } = effective[0]
      this.asked.push({ ...doneAt, atUs: asked.askedUs })
      if (asked.outcome === 'done') this.told.push({ ...doneAt, atUs: asked.toldUs })
    }
    const { outcome, answer } = asked
    switch (outcome) {
      case 'done': {
        const { version, revision, told } = answer!
        const isIt = ({ answer: given }: KnownRequest) =>
          (given.status === CommandStatus.ok || given.status === CommandStatus.absent) &&
          given.version === version &&
          given.revision === revision &&
          given.told === told
        if (!known.some(isIt)) {
          return this.#checker.violation(
            'K4',
            `${describe(asked)} returned ${JSON.stringify(answer)}, but the log has ${JSON.stringify(known)}`,
          )
        }
        break
      }
      case 'refused':
        if (known.length === 0 || effects.length > 0) {
          return this.#checker.violation(
            'K4',
            `${describe(asked)} was refused, but the log has ${JSON.stringify(known)}`,
          )
        }
        break
      case 'not-done':
        if (effects.length > 0)
          return this.#checker.violation(
            'K4',
            `${describe(asked)} was reported as having no effect, but the log has ${JSON.stringify(known)}`,
          )
        break
      default:
        this.#checker.reach(effects.length > 0 ? 'doubt-was-done' : 'doubt-was-not-done')
    }
    // Both branches of a transaction may write the same key. Match effects to the records that are known to have
    // succeeded first, and the remaining effects to records with an unknown outcome.
    const left = [...effects]
    for (const result of ['ok', 'unknown', 'failed', 'condition-failed']) {
      for (const line of asked.lines.filter((each) => each.result === result && !settled.has(each))) {
        settled.add(line)
        this.#settle(asked, line, left)
      }
    }
  }

  /** Completes a history record from the log, or reports a violation if the two disagree. */
  #settle(asked: AskedWrite, line: HistoryLine, left: Effect[]): void {
    const at = left.findIndex(({ key, version }) => key === line.key && (version === 0) === (line.op === 'delete'))
    const [effect] = at < 0 ? [] : left.splice(at, 1)
    switch (line.result) {
      case 'unknown':
        line.result = effect === undefined ? 'failed' : 'ok'
        break
      case 'failed':
      case 'condition-failed':
        if (effect !== undefined)
          this.#checker.violation('K4', `${describe(asked)} is recorded as ${line.result}, but had an effect`)
        return
      case 'ok':
        if (effect !== undefined && (line.version ?? effect.version) !== effect.version) {
          return this.#checker.violation(
            'K2',
            `${describe(asked)} is recorded with version ${line.version}, but the log has version ${effect.version}`,
          )
        }
        if (effect === undefined && (line.op === 'put' || line.deleted === true)) {
          return this.#checker.violation(
            'K4',
            `${describe(asked)} is recorded as successful, but had no effect on ${line.key}`,
          )
        }
        break
      default:
        line.result satisfies never
    }
    if (line.op === 'delete') {
      line.deleted = effect !== undefined
      line.version = 0
    }
    if (effect === undefined) return
    line.version = effect.version
    line.revision = effect.revision
    if (line.op === 'put' && line.value === null) line.value = effect.value
  }
}
