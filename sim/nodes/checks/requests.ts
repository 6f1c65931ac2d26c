/**
 * RequestLedger: what the clients of a simulation asked for and what they were told, request by request, so that both
 * can be compared with what the log says.
 *
 * K3 what a caller asked for once takes effect once at most, under whatever request ids it was sent · K4 what was
 * acknowledged is in the log with that answer; what failed has no effect; of what ended in doubt the truth is known
 * here · K5 every key read, of a get, of many, shows what the log says of the position that the answer names · K6 so
 * does every page of a scan, as a whole: one point in time of its group.
 *
 * Invariant: it changes nothing; it stands between an operation and its caller, and passes everything
 * on.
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

/** `waiting`: its process died, or the run has ended. */
type Outcome = 'waiting' | 'done' | 'refused' | 'not-done' | 'unknown'

interface AskedWrite {
  readonly process: SimulatedProcess
  readonly operation: WriteOperation
  /** Under which it was sent, or was going to be. */
  readonly sequences: Set<number>
  /** Its lines in the history; none for what is not recorded. */
  readonly lines: readonly HistoryLine[]
  readonly askedUs: number
  toldUs: number
  outcome: Outcome
  answer: { readonly version: number; readonly revision: number; readonly told: string | undefined } | null
}

const describe = ({ operation: { group, shard, key, type }, process, sequences, outcome }: AskedWrite): string =>
  `the ${['', 'put', 'delete', 'transaction', 'increment', 'lease'][type]} of ${Buffer.from(key)} by ${process.name} (group ${group}, shard ${shard}, sequence ${[...sequences]}, ${outcome})`

/** What is left of an error for those who asked. */
function outcomeOf(error: unknown): Outcome {
  if (error instanceof OutcomeUnknownError) return 'unknown'
  // A lease that is lost may also be why the caller waits no longer, as with locks: then no log need know of it.
  return error instanceof ConditionFailedError || error instanceof InvalidArgumentError ? 'refused' : 'not-done'
}

export class RequestLedger {
  readonly #world: World
  readonly #shards: number
  readonly #checker: NodeInvariants
  readonly #history: History
  readonly #writes: AskedWrite[] = []
  readonly #byResolve = new WeakMap<object, AskedWrite>()
  /** What each process drew that is as long as a session id. */
  readonly #draws = new WeakMap<SimulatedProcess, Uint8Array[]>()
  /** Writes by when somebody asked for them, and by when somebody was told of them: by an answer, or a read. */
  readonly asked: Event[] = []
  readonly told: Event[] = []
  /** Lines of the history before this one belong to operations that were asked earlier. */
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
    // It is whole, and nobody has answered it, when it is added to its group's route for the first time.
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

  /** In the midst of the product's code nothing is thrown: the world knows. */
  #violation(invariant: string, message: string): void {
    try {
      this.#checker.violation(invariant, message)
    } catch (error) {
      if (!(error instanceof InvariantViolation)) throw error
    }
  }

  #asked(operation: Operation): Operation {
    const { operations } = this.#history
    // The line that was begun for it in this very turn; what was refused before it came here has ended already.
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
        // What a watch tells is checked by those who watch: many answers make up what it promises.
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
    if (position === null) return this.#violation('K5', `a read of ${key} does not say what it reflects`)
    const { reference } = this.#checker.group(position.group)
    const wanted = stateAt(reference.writes.get(key) ?? [], position.index)
    if (
      found?.version === wanted?.version &&
      found?.revision === wanted?.revision &&
      (!found || toLatin1(found.value) === wanted?.value)
    ) {
      // Stale reads promise nothing, and wait for nothing.
      if (wanted !== undefined && !isStale) this.told.push({ ...wanted.doneAt, atUs: this.#world.nowUs })
      return this.#checker.reach('read-checked')
    }
    this.#violation(
      'K5',
      `a read of ${key} at index ${position.index} of group ${position.group} gives version ${found?.version}, the log says ${wanted?.version}`,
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

  /** A key may be told to last for less than the log says, since time goes on, and never for more. */
  #checkLifetime(key: string, leftMs: number | undefined, position: ReadPosition | null): void {
    if (position === null)
      return this.#violation('K5', `an answer for how long ${key} lasts does not say what it reflects`)
    const wantedMs = this.#checker.group(position.group).reference.timeLeftMs(key, position.index)
    const isEnding = wantedMs !== undefined && wantedMs < Number.POSITIVE_INFINITY
    if (isEnding ? leftMs !== undefined && leftMs >= 0 && leftMs <= Math.max(wantedMs, 0) : leftMs === wantedMs) {
      return this.#checker.reach(isEnding ? 'time-left-checked' : 'lifetime-checked')
    }
    this.#violation(
      'K5',
      `${key} is told to last for ${leftMs} ms at index ${position.index} of group ${position.group}, the log says ${wantedMs}`,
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
      `a page of group ${group} at index ${appliedIndex} has ${count} entries (more: ${more}) ${JSON.stringify(given.map((entry) => entry.slice(0, 3)))}, the log says ${JSON.stringify(wanted.map((entry) => entry.slice(0, 3)))}`,
    )
  }

  /** The requests that it was sent as, those that came into the log. */
  #known({ process, operation: { shard }, sequences }: AskedWrite): KnownRequest[] {
    const found = new Set<KnownRequest>()
    for (const session of this.#draws.get(process) ?? []) {
      for (const sequence of sequences) {
        // Those of a shard go with it.
        for (const [, { reference }] of this.#checker.groups) {
          const request = reference.requests.get(requestName(session, shard, sequence))
          if (request !== undefined) found.add(request)
        }
      }
    }
    return [...found]
  }

  /** At the end: judges what every caller was told, and settles in the history what ended in doubt. */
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
            `${describe(asked)} was answered ${JSON.stringify(answer)}; the log says ${JSON.stringify(known)}`,
          )
        }
        break
      }
      case 'refused':
        if (known.length === 0 || effects.length > 0) {
          return this.#checker.violation('K4', `${describe(asked)} was refused; the log says ${JSON.stringify(known)}`)
        }
        break
      case 'not-done':
        if (effects.length > 0)
          return this.#checker.violation(
            'K4',
            `${describe(asked)} was told as certainly not done; the log says ${JSON.stringify(known)}`,
          )
        break
      default:
        this.#checker.reach(effects.length > 0 ? 'doubt-was-done' : 'doubt-was-not-done')
    }
    // Both branches of a transaction may write one key: the lines that are known to be done have the effects, and what
    // is left is for those in doubt.
    const left = [...effects]
    for (const result of ['ok', 'unknown', 'failed', 'condition-failed']) {
      for (const line of asked.lines.filter((each) => each.result === result && !settled.has(each))) {
        settled.add(line)
        this.#settle(asked, line, left)
      }
    }
  }

  /** Completes a line of the history by what is known, or finds that it says something else. */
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
          this.#checker.violation('K4', `${describe(asked)} is in the history as ${line.result}, and had an effect`)
        return
      case 'ok':
        if (effect !== undefined && (line.version ?? effect.version) !== effect.version) {
          return this.#checker.violation(
            'K2',
            `${describe(asked)} is in the history with version ${line.version}; the log says ${effect.version}`,
          )
        }
        if (effect === undefined && (line.op === 'put' || line.deleted === true)) {
          return this.#checker.violation(
            'K4',
            `${describe(asked)} is in the history as done, and had no effect on ${line.key}`,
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
