/**
 * Applies the expiry rules of puts (protocol/entries/expiry.ts) in the client, while the cluster's protocol version is
 * too old for its replicas to apply them.
 *
 * Invariants:
 * 1. Nothing that it sends has a rule.
 * 2. What it has concluded from a read takes effect, or is reported, only if the keys that it has read are unchanged.
 */
import { asBuffer, toLatin1 } from '../../base/bytes.js'
import type { StoreBackend, WriteOutcome } from '../../kv/backend.js'
import type { CheckedTransaction, CheckedWrite } from '../../kv/calls/store-arguments.js'
import { permanent } from '../../kv/calls/update-rules.js'
import { conditionError, expiryRequiredError } from '../../kv/calls/write-errors.js'
import type { PutExpiryOptions, TxnOperationResult, TxnResult, WaitOptions } from '../../kv/kv.js'
import type { Transaction } from '../../kv/transaction.js'
import type { BufferedTransaction } from '../../kv/transactions/buffered-transaction.js'
import { runTransaction } from '../../kv/transactions/run-transaction.js'
import {
  runTransaction as evaluate,
  hasRule,
  holds,
  type KeyCondition,
  type Step,
  StepKind,
  type WrittenValue,
} from '../../protocol/entries/transaction.js'
import { keepExpiry } from '../../protocol/keys/footprint.js'
import type { KeyResult } from '../../protocol/messages/kv-protocol.js'
import { commonShard, keysIn } from './operations.js'

type Found = ReadonlyMap<string, KeyResult | undefined>
type Lifetime = WrittenValue['lifetime']

/** One call. `next` returns its signal and its remaining time. */
export class EmulatedRules {
  readonly #backend: StoreBackend
  readonly #next: () => WaitOptions

  constructor(backend: StoreBackend, next: () => WaitOptions) {
    this.#backend = backend
    this.#next = next
  }

  async put(write: CheckedWrite): Promise<WriteOutcome> {
    const { key, value, ifVersion, ifRevision, lifetime, expiryRule } = write
    const compares = (ifVersion ?? ifRevision) === undefined ? [] : [conditionOn(key, ifRevision, ifVersion)]
    const branches = [[{ kind: StepKind.put, key, value, lifetime, expiryRule }], []] as const
    const [result, found] = await this.#run({ ...write, transaction: { wantsResults: true, compares, branches } })
    const { version = 0, revision = 0 } = found.get(toLatin1(key)) ?? {}
    if (!result.succeeded) throw conditionError(key, write, { version, revision })
    return { version: version + 1, revision: result.revision, absent: false, body: undefined }
  }

  async transact(checked: CheckedTransaction): Promise<TxnResult> {
    return (await this.#run(checked))[0]
  }

  async #run(checked: CheckedTransaction): Promise<[TxnResult, Found]> {
    const { compares, branches } = checked.transaction
    const keys = new Map([...compares, ...branches.flat().filter(hasRule)].map(({ key }) => [toLatin1(key), key]))
    for (;;) {
      const options = this.#next()
      const reads = Array.from(keys, async ([name, key]) => [name, await this.#backend.read(key, options)] as const)
      const found = new Map(await Promise.all(reads))
      const succeeded = compares.every((compare) => holds(compare, found.get(toLatin1(compare.key))))
      const steps = branches[succeeded ? 0 : 1]
      if (steps.some(hasRule)) {
        const unchanged = Array.from(keys, ([name, key]) => conditionOn(key, found.get(name)?.revision ?? 0))
        const result = await this.#applyRules(checked, steps, found, unchanged)
        if (result.succeeded) return [{ ...result, succeeded }, found]
      } else {
        // The keys may change, as long as the same branch is chosen. A caller that has lost then learns it at once.
        const result = await this.#send(checked, compares, succeeded ? [steps, []] : [[], steps])
        if (result.succeeded === succeeded) return [result, found]
      }
    }
  }

  /** Runs a branch if the keys are `unchanged`. The result's `succeeded` tells whether they were. */
  async #applyRules(
    checked: CheckedTransaction,
    steps: readonly Step[],
    found: Found,
    unchanged: readonly KeyCondition[],
  ): Promise<TxnResult> {
    const read = (name: string) => {
      const state = found.get(name)
      return state && { ...state, expiry: state.isPermanent ? undefined : 0 }
    }
    const branch = { wantsResults: false, compares: [], branches: [steps, []] } as const
    const { writes, expiringKey } = evaluate(branch, { revision: 0, read })!
    if (expiringKey !== undefined) {
      const result = await this.#send(checked, unchanged, [[], []])
      if (result.succeeded) throw expiryRequiredError(expiringKey)
      return result
    }
    // Only the last put of a key determines its expiry, so all its puts can have that one.
    const lifetimes = steps.map(({ kind, key }) =>
      kind === StepKind.put ? writes.get(toLatin1(key))?.lifetime : undefined,
    )
    if (lifetimes.includes(keepExpiry)) return this.#commit(checked, steps, lifetimes, unchanged)
    const plain = steps.map((step, at) => ({ ...step, lifetime: lifetimes[at], expiryRule: undefined }) as Step)
    return this.#send(checked, unchanged, [plain, []])
  }

  /** The shard is computed again, because the node may have joined its cluster since the call began. */
  #send(
    { fence, leases, transaction: whole }: CheckedTransaction,
    compares: readonly KeyCondition[],
    branches: readonly [readonly Step[], readonly Step[]],
  ): Promise<TxnResult> {
    const shard = commonShard([...keysIn(whole), ...(fence ? [fence.key] : [])], this.#backend.shards)
    const transaction = { wantsResults: true, compares, branches }
    return this.#backend.transact({ shard, fence, leases, transaction }, this.#next())
  }

  /** Only the commit of a transaction can keep an expiry. It increases a key's version once, however often it is put. */
  async #commit(
    { fence, leases }: CheckedTransaction,
    steps: readonly Step[],
    lifetimes: readonly Lifetime[],
    unchanged: readonly KeyCondition[],
  ): Promise<TxnResult> {
    const optionsOf = (lifetime: Lifetime): PutExpiryOptions => {
      if (typeof lifetime === 'object') return { lease: leases.find(({ id }) => asBuffer(id).equals(lifetime))! }
      return lifetime === keepExpiry ? { keepExpiry: true } : lifetime === undefined ? permanent : { ttlMs: lifetime }
    }
    const run = async (tx: Transaction): Promise<() => TxnResult> => {
      const attempt = tx as BufferedTransaction
      const stored = await attempt.hidden.getMany([...steps, ...unchanged].map(({ key }) => key))
      if (!unchanged.every((condition, at) => holds(condition, stored[steps.length + at])))
        return () => ({ succeeded: false, revision: 0, results: [] })
      const results: ((revision: number) => TxnOperationResult)[] = []
      for (const [at, { kind, key, value }] of steps.entries()) {
        const before = await attempt.hidden.get(key)
        const version = (stored[at]?.version ?? 0) + 1
        if (kind === StepKind.get) {
          results.push((revision) => (before?.version === 0 ? { ...before, version, revision } : before))
        } else if (kind === StepKind.delete) {
          attempt.delete(key)
          results.push((revision) => ({ deleted: before !== undefined, revision }))
        } else {
          attempt.put(key, value!, optionsOf(lifetimes[at]))
          results.push((revision) => ({ version, revision }))
        }
      }
      return () => ({ succeeded: true, revision: attempt.revision, results: results.map((of) => of(attempt.revision)) })
    }
    return (await runTransaction(this.#backend, run, { ...this.#next(), ...(fence && { fence }) }))()
  }
}

function conditionOn(key: Uint8Array, revision: number | undefined, version?: number): KeyCondition {
  return { key, version, revision, value: undefined, isAbsent: undefined }
}
