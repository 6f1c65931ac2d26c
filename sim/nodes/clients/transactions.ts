/**
 * Runs the transactions of a plan through real clients, and reports each call to the ledger that judges it
 * (checks/transaction-calls.ts).
 *
 * Invariant: if a call's process dies, its outcome remains unknown.
 */
import {
  ClosedError,
  ConditionFailedError,
  LeaseLostError,
  OutcomeUnknownError,
  OverloadedError,
  UnavailableError,
} from '../../../src/base/errors.js'
import { pause } from '../../../src/base/waiting.js'
import type { WaitOptions } from '../../../src/kv/kv.js'
import type { Transaction } from '../../../src/kv/transaction.js'
import { type Step, StepAction } from '../../../src/protocol/entries/commit-step.js'
import { TransactionRequests } from '../../../src/shard/client/transactions/requests.js'
import type { Store } from '../../../src/view/store.js'
import type { ViolationCode } from '../../violation.js'
import type { NodeInvariants } from '../checks/checker.js'
import type { StoreState } from '../checks/commit-order.js'
import { type ProgramContext, ProgramRun, textOf } from '../checks/program-run.js'
import { type Call, TransactionLedger } from '../checks/transaction-calls.js'
import type { NodePlan } from '../plan.js'
import type { PlannedFault } from '../planned-events.js'
import type { Seams } from '../seams.js'
import { describeError, type SimulatedNode } from '../simulated-node.js'
import {
  accountPrefix,
  counterPrefix,
  listPrefix,
  type PlannedTransaction,
  type ProgramStep,
} from '../transaction-plan.js'
import type { SimulatedProcess, World } from '../world.js'
import type { ProcessLeases } from './leases.js'

export interface TransactionsEnvironment {
  readonly world: World
  readonly plan: NodePlan
  readonly checker: NodeInvariants
  readonly leases: ProcessLeases
  home(client: number): SimulatedNode
  violation(invariant: ViolationCode, message: string): void
  inflict(fault: PlannedFault, target: SimulatedNode): void
  trace(node: string, event: string, detail?: string): void
}

/** One planned call in progress. */
interface Caller {
  readonly planned: PlannedTransaction
  readonly call: Call
  readonly kv: Store
  readonly process: SimulatedProcess
  readonly wait: WaitOptions
}

/** The exception with which a planned function ends. */
class PlannedError extends Error {}

const definiteErrors = [ConditionFailedError, LeaseLostError, UnavailableError, OverloadedError, ClosedError]

export class NodeTransactions {
  readonly ledger: TransactionLedger
  readonly #environment: TransactionsEnvironment
  readonly #context: ProgramContext
  readonly #pending = new Set<Caller>()
  /** The calls that are committing, and whose planned fault has not struck yet. */
  readonly #doomed = new Set<Caller>()
  #isStopped = false

  constructor(environment: TransactionsEnvironment, seams: Seams) {
    const { world, plan, checker, violation } = environment
    this.#environment = environment
    this.ledger = new TransactionLedger({ world, commitOrder: checker.commitOrder, violation })
    const { transactions = [] } = plan
    const lists = transactions.flatMap(({ steps }) => steps.flatMap((step) => (step.kind === 'append' ? step.key : [])))
    let lastNumber = 0
    this.#context = { lists: [...new Set(lists)], uniqueNumber: () => ++lastNumber }
    const onStep = this.#onStep.bind(this)
    seams.replace(TransactionRequests, 'step', (send) => {
      return function (shard, step, options) {
        onStep(step)
        return send.call(this, shard, step, options)
      }
    })
    for (const planned of transactions) world.schedule(planned.atUs, () => this.#begin(planned))
  }

  stop(): void {
    this.#isStopped = true
  }

  /** The number of calls in live processes that have not ended. */
  get pending(): number {
    return [...this.#pending].filter(({ process }) => process.alive).length
  }

  /** Records a backup as a read-only transaction. */
  onBackup(node: string, startUs: number, values: StoreState): void {
    const call = this.ledger.begin(`the backup by ${node}`, startUs)
    const run = new ProgramRun(this.#context)
    run.onScanned('', values)
    this.ledger.onRun(call, run)
    this.ledger.checkTotal(call, values)
    this.ledger.end(call, 'ok')
  }

  /** Commits a transaction that reads all lists, accounts and counters, and so needs every earlier one's locks. */
  async runLast(kv: Store, timeoutMs: number): Promise<void> {
    const call = this.ledger.begin('the last transaction')
    const scan = (prefix: string) => ({ kind: 'scan', prefix, limit: null, reverse: false, pageEntries: 100 }) as const
    const hasCounters = this.#environment.plan.transactions?.some(({ kind }) => kind === 'counters')
    const prefixes = [listPrefix, accountPrefix, ...(hasCounters ? [counterPrefix] : [])]
    const steps: ProgramStep[] = [...prefixes.map(scan), { kind: 'put', key: 'a-last-transaction' }]
    const program = async (tx: Transaction) => {
      const run = this.#newRun(call)
      for (const step of steps) await run.execute(tx, step, {})
      this.ledger.onReturned(call, run)
    }
    await kv.transaction(program, { timeoutMs })
    this.ledger.checkTotal(call, call.run!.found)
    this.ledger.end(call, 'ok')
  }

  /** Starts the faults that wait for this step. The step may belong to another call of the same process. */
  #onStep(step: Step): void {
    const { world, home, inflict } = this.#environment
    if (step.action === StepAction.commit && step.prepared === null) return
    for (const caller of this.#doomed) {
      const { fault, client } = caller.planned
      if (caller.process !== world.current || StepAction[fault!.step] !== step.action) continue
      this.#doomed.delete(caller)
      world.schedule(fault!.atUs, () => inflict(fault!, home(client)))
    }
  }

  #newRun(call: Call): ProgramRun {
    const run = new ProgramRun(this.#context)
    this.ledger.onRun(call, run)
    return run
  }

  #begin(planned: PlannedTransaction): void {
    const { home, checker, trace } = this.#environment
    const { process, node, name } = home(planned.client)
    if (process === null || node === null || this.#isStopped) return
    process.complete(0, async () => {
      const controller = new AbortController()
      if (planned.abortAfterMs !== null) process.schedule(planned.abortAfterMs, () => controller.abort())
      const wait = { timeoutMs: planned.timeoutMs, signal: controller.signal }
      const call = this.ledger.begin(`the ${planned.kind} call of ${name}`)
      const caller = { planned, call, kv: node.kv, process, wait }
      this.#pending.add(caller)
      const outcome = await (planned.kind === 'plain-list' ? this.#callPlain(caller) : this.#transact(caller)).then(
        () => 'ok' as const,
        (error: unknown) => (process.alive ? this.#outcomeOf(error, caller) : 'unknown'),
      )
      this.#doomed.delete(caller)
      if (!process.alive) return
      trace(name, 'transaction', `${call.name}: ${outcome} ${JSON.stringify(planned.steps)}`)
      checker.reach(`${planned.kind}-${outcome}`)
      this.ledger.end(call, outcome)
      if (planned.kind === 'mixed' && planned.lifetime.kind === 'revoked')
        await this.#environment.leases.revoke(process, planned.timeoutMs).catch(() => {})
      this.#pending.delete(caller)
    })
  }

  #outcomeOf(error: unknown, { call, wait }: Caller): Call['outcome'] {
    const { checker, violation } = this.#environment
    if (error instanceof OutcomeUnknownError) return 'unknown'
    if (error instanceof PlannedError) this.ledger.checkReads(call, call.run!)
    else if (definiteErrors.some((type) => error instanceof type))
      checker.reach(`transaction-error-${(error as UnavailableError).code}`)
    else if (error === undefined || error !== wait.signal!.reason)
      violation('exception', `${call.name} failed with an unexpected error: ${describeError(error)}`)
    return 'failed'
  }

  async #callPlain({ planned, call, kv, process, wait }: Caller): Promise<void> {
    const [step] = planned.steps
    if (step?.kind === 'get') {
      const key = step.keys[0]!
      const run = this.#newRun(call)
      const value = textOf(await kv.get(key, wait))
      run.onRead(key, value)
      run.observe(`get ${key}`, value, (state) => state.get(key))
      if (process.alive) this.ledger.checkReads(call, run)
    } else if (step?.kind === 'append') {
      const append = (value: string | undefined) => {
        const run = this.#newRun(call)
        run.onRead(step.key, value)
        run.observe(`update ${step.key}`, value, (state) => state.get(step.key))
        const list = run.appended(step.key, value)
        this.ledger.onReturned(call, run, new Map([[step.key, list]]))
        return list
      }
      const written = await kv.update(step.key, (entry) => append(textOf(entry)), wait)
      if (process.alive) this.ledger.checkEntries(call, [written!])
      if (call.hasCommitted) this.#environment.checker.reach('update-shared')
    }
  }

  async #transact(caller: Caller): Promise<void> {
    const { checker, leases } = this.#environment
    const { planned, call, kv, process, wait } = caller
    const { kind, steps, pauseMs, fence: key } = planned
    let hasReturned = false
    const guard = key === null ? undefined : await kv.get(key, wait)
    const fence = key === null ? undefined : { key, revision: guard?.revision ?? 0 }
    const lifetime = kind === 'mixed' ? leases.optionsFor(planned.lifetime, kv, process) : {}
    const program = async (tx: Transaction) => {
      if (call.run !== null) checker.reach('transaction-repeated')
      const run = this.#newRun(call)
      if (key !== null) run.observe(`fence ${key}`, textOf(guard), (state) => state.get(key))
      for (const step of steps) {
        await run.execute(tx, step, lifetime)
        if (pauseMs > 0) await pause(process, pauseMs)
      }
      if (planned.throws) throw new PlannedError()
      this.ledger.onReturned(call, run)
      if (planned.fault !== null && !hasReturned) this.#doomed.add(caller)
      hasReturned = true
      return run
    }
    const run = await kv.transaction(program, { ...wait, ...(fence && { fence }), readOnly: kind === 'audit' })
    if (!process.alive) return
    if (kind === 'audit') this.ledger.checkTotal(call, run.found)
    if (run.writes.size === 0) this.ledger.checkReads(call, run)
    // A snapshot may show a prepared write before it has its revision.
    if (kind !== 'audit') this.ledger.checkEntries(call, run.entries)
  }
}
