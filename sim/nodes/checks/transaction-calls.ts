/**
 * TransactionLedger records every call of `kv.transaction()`, and judges what its function saw and what its caller was
 * told. X2 and X3 compare with the logs. X4 and X5 use only what callers saw.
 *
 * - X2: All reads of a transaction match the state right before its commit. Without writes, they match one state
 *   between its call and its return. The same holds for a function whose exception reaches the caller.
 * - X3: A commit holds exactly the writes of a call's last run. A call commits at most once: always if it succeeds, and
 *   never if it fails with a definite error.
 * - X4: The history of the lists, with plain calls and backups, is strictly serializable.
 * - X5: The balances sum to 0 in every audit and every backup.
 * - X9: After a call, the entries that it has read or returned have the version and the revision of their writes.
 * - X12: A counter equals the sums of the committed calls, after each commit.
 */

import { toLatin1 } from '../../../src/base/bytes.js'
import type { KeyValue } from '../../../src/kv/kv.js'
import { checkSerializability, describeAnomaly } from '../../serializability/check.js'
import type { TransactionRecord } from '../../serializability/history.js'
import type { ViolationCode } from '../../violation.js'
import { isKeyOfViews } from '../index-plan.js'
import { accountPrefix, counterPrefix } from '../transaction-plan.js'
import type { World } from '../world.js'
import type { CommitOrder, StoreState, Writes } from './commit-order.js'
import { jobEffectPrefix } from './job-ledger.js'
import { type ProgramRun, parseBalance } from './program-run.js'
import { queuePrefix } from './queue-keys.js'

export interface Call {
  readonly name: string
  readonly startUs: number
  /** The position in the commit order at the start. */
  readonly startPosition: number
  /** The latest run of the function. */
  run: ProgramRun | null
  hasCommitted: boolean
  endUs: number
  /** It stays `unknown` if the process dies. */
  outcome: TransactionRecord['outcome']
}

export interface TransactionLedgerEnvironment {
  readonly world: World
  readonly commitOrder: CommitOrder
  violation(invariant: ViolationCode, message: string): void
}

const describeWrites = (writes: Writes): string =>
  JSON.stringify([...writes].sort(([one], [other]) => (one < other ? -1 : 1)))

export class TransactionLedger {
  /** The states that snapshots show. They may order concurrent writes to different groups unlike the commit order. */
  readonly snapshots: { readonly startUs: number; readonly state: StoreState }[] = []
  readonly #environment: TransactionLedgerEnvironment
  readonly #calls: Call[] = []
  /** The runs that may commit, by their writes. */
  readonly #returned = new Map<string, { readonly call: Call; readonly run: ProgramRun }>()
  /** What the committed runs have added to each counter. */
  readonly #counters = new Map<string, number>()

  constructor(environment: TransactionLedgerEnvironment) {
    this.#environment = environment
    environment.commitOrder.beforeCommit = (writes) => this.#onCommit(writes)
  }

  begin(caller: string, startUs = this.#environment.world.nowUs): Call {
    const call: Call = {
      name: `${caller} at ${startUs} µs`,
      startUs,
      startPosition: this.#environment.commitOrder.now,
      run: null,
      hasCommitted: false,
      endUs: startUs,
      outcome: 'unknown',
    }
    this.#calls.push(call)
    return call
  }

  onRun(call: Call, run: ProgramRun): void {
    if (call.hasCommitted) this.#environment.violation('X3', `The function of ${call.name} runs again after its commit`)
    call.run = run
  }

  /** An `update` passes its write separately, because it has a commit only if it shares one. */
  onReturned(call: Call, run: ProgramRun, writes: Writes = run.writes): void {
    this.#returned.set(describeWrites(writes), { call, run })
  }

  #onCommit(writes: Writes): void {
    const { commitOrder, violation } = this.#environment
    // The job ledger checks the transactions of the queue, and the index ledgers those of the views.
    if (
      [...writes].some(([key]) => key.startsWith(queuePrefix) || key.startsWith(jobEffectPrefix) || isKeyOfViews(key))
    )
      return
    const description = describeWrites(new Map([...writes].filter(([key]) => !key.startsWith(counterPrefix))))
    const found = this.#returned.get(description)
    if (found === undefined) return violation('X3', `A commit writes ${description}, which no function has written`)
    const { call, run } = found
    if (call.hasCommitted || call.run !== run || call.outcome !== 'unknown')
      return violation('X3', `${call.name} commits ${description} twice, from an earlier run, or after its end`)
    call.hasCommitted = true
    const difference = run.differenceFrom(commitOrder.stateAt(commitOrder.now))
    if (difference !== null) violation('X2', `${call.name} commits ${description}, but its ${difference}`)
    for (const [key, amount] of run.sums) this.#counters.set(key, (this.#counters.get(key) ?? 0) + amount)
    this.#checkCounters(call, writes, run)
  }

  /** Reads of a counter are held to the same values by X2. */
  #checkCounters({ name }: Call, writes: Writes, { sums }: ProgramRun): void {
    const actual = describeWrites(new Map([...writes].filter(([key]) => key.startsWith(counterPrefix))))
    const expected = describeWrites(new Map(sums.keys().map((key) => [key, `${this.#counters.get(key)}`])))
    if (actual !== expected)
      this.#environment.violation(
        'X12',
        `${name} commits the counters ${actual}, but the committed sums are ${expected}`,
      )
  }

  end(call: Call, outcome: Call['outcome']): void {
    const { world, violation } = this.#environment
    call.outcome = outcome
    call.endUs = world.nowUs
    const mustCommit = outcome === 'ok' && (call.run?.writes.size ?? 0) > 0
    if (outcome === 'failed' ? call.hasCommitted : mustCommit && !call.hasCommitted)
      violation('X3', `${call.name} ends as ${outcome}, but has ${call.hasCommitted ? '' : 'not '}committed`)
  }

  /** Checks the reads of a run that has not committed, but whose result or exception has reached the caller. */
  checkReads({ name, startUs, startPosition }: Call, run: ProgramRun): void {
    const { commitOrder, violation } = this.#environment
    if (this.snapshots.some((each) => each.startUs >= startUs && run.differenceFrom(each.state) === null)) return
    const differences = new Set<string>()
    for (let position = commitOrder.now; position >= startPosition; position--) {
      const difference = run.differenceFrom(commitOrder.stateAt(position))
      if (difference === null) return
      differences.add(difference)
    }
    violation('X2', `The reads of ${name} match no state during the call: ${[...differences].join('; or ')}`)
  }

  checkEntries({ name }: Call, entries: readonly KeyValue[]): void {
    for (const { key, value, version, revision } of entries) {
      const entry = { key: toLatin1(key), value: toLatin1(value), version, revision }
      if (!this.#environment.commitOrder.hasWritten(entry))
        this.#environment.violation('X9', `${name} has the entry ${JSON.stringify(entry)}, which was never written`)
    }
  }

  /** `values` must include all accounts that exist. */
  checkTotal({ name }: Call, values: StoreState): void {
    const accounts = [...values].filter(([key]) => key.startsWith(accountPrefix))
    const total = accounts.reduce((sum, [, value]) => sum + parseBalance(value), 0)
    if (total !== 0) this.#environment.violation('X5', `${name} sees a total of ${total}: ${JSON.stringify(accounts)}`)
  }

  /** Checks X4 at the end of a run. */
  checkLists(): void {
    const history = this.#calls.map(({ name, startUs, endUs, outcome, run }) => ({
      process: name,
      start: startUs,
      end: endUs,
      outcome,
      operations: run?.listOperations ?? [],
    }))
    const [anomaly] = checkSerializability(history)
    if (anomaly !== undefined) this.#environment.violation('X4', describeAnomaly(history, anomaly))
  }
}
