/**
 * ClientWrites turns a client's writes into operations for the groups that own their shards.
 *
 * Invariant: a write is sent only after its leases have been registered with its shard.
 */

import { fromLatin1 } from '../../base/bytes.js'
import type { WriteOutcome } from '../../kv/backend.js'
import { toKeyValue } from '../../kv/calls/copies.js'
import { stepOptions, waitOf } from '../../kv/calls/kv-conveniences.js'
import { rangeOf } from '../../kv/calls/ranges.js'
import type { CheckedTransaction, CheckedWrite } from '../../kv/calls/store-arguments.js'
import type { StoreContext } from '../../kv/context.js'
import type { TxnOperationResult, TxnResult, WaitOptions } from '../../kv/kv.js'
import { CommandType, encodeGuardChange } from '../../protocol/entries/command.js'
import {
  encodeTransaction,
  readStepResults,
  type Step,
  StepKind,
  type StepResult,
} from '../../protocol/entries/transaction.js'
import { textRangeOf } from '../../protocol/keys/footprint.js'
import type { IndexGuard } from '../../protocol/keys/index-guards.js'
import { shardsOfRange } from '../../protocol/keys/sharding.js'
import type { Router } from '../router.js'
import type { OperationSender } from './operation-sender.js'
import { commonShard, JoinedError, keysOfWrite, WriteOperation, type WriteSpec } from './operations.js'

const noKey = new Uint8Array(0)

type LeasedWrite = WriteSpec & Pick<CheckedWrite, 'leases'>

export class ClientWrites {
  readonly #context: StoreContext
  readonly #router: Router
  readonly #sender: OperationSender

  constructor(context: StoreContext, router: Router, sender: OperationSender) {
    this.#context = context
    this.#router = router
    this.#sender = sender
  }

  write(spec: WriteSpec, options: WaitOptions): Promise<WriteOutcome> {
    return this.#sender.send(new WriteOperation(this.#router.groupOf(spec.shard), spec), options)
  }

  /** Each shard gets a command of its own, so that none is missed while it moves to another group. */
  changeGuard({ prefix, revision }: IndexGuard, isSet: boolean, wait: WaitOptions): Promise<unknown> {
    const key = fromLatin1(prefix)
    const value = encodeGuardChange(isSet, revision)
    const shards = shardsOfRange(textRangeOf(rangeOf({ prefix: key })), this.#router.shards)
    return Promise.all(shards.map((shard) => this.write({ type: CommandType.guard, shard, key, value }, wait)))
  }

  /** It is not `async`, which would cost each put another promise. With registered leases, it is queued in this tick. */
  writeLeased(spec: LeasedWrite, options: WaitOptions): Promise<WriteOutcome> {
    const { leases, shard } = spec
    if (leases.length === 0 || leases.every((lease) => lease.isRegisteredIn(shard))) return this.write(spec, options)
    const next = stepOptions(this.#context, waitOf(options))
    return this.#context.work.limits.writes
      .during(0, spec.value?.length ?? 0, () => this.#attach(spec, next))
      .then((attached) => this.write({ ...spec, shard: attached }, next()))
  }

  async transact({ shard, transaction, fence, leases }: CheckedTransaction, options: WaitOptions): Promise<TxnResult> {
    const spec = {
      type: CommandType.transaction,
      shard,
      key: noKey,
      value: encodeTransaction(transaction),
      fence,
      leases,
    }
    const { revision, body } = await this.writeLeased(spec, options)
    if (!transaction.wantsResults) return { succeeded: true, revision, results: [] }
    const { succeeded, results } = readStepResults(body!, transaction)
    const steps = transaction.branches[succeeded ? 0 : 1]
    return {
      succeeded,
      revision,
      results: results.map((result, at) => toOperationResult(steps[at]!, result, revision)),
    }
  }

  /**
   * Registers the leases of a write with its shard, and resolves to that shard. The node may join its cluster in the
   * meantime, and learn another number of shards.
   */
  async #attach(spec: LeasedWrite, next: () => WaitOptions): Promise<number> {
    const shard = commonShard(keysOfWrite(spec), this.#router.shards)
    try {
      for (const lease of spec.leases) await lease.attach(shard, next())
    } catch (error) {
      if (error instanceof JoinedError) return this.#attach(spec, next)
      // If the node was closed, report that: the lease's own error does not say why it could not be registered.
      this.#context.closing.throwIfAborted()
      throw error
    }
    return shard
  }
}

function toOperationResult({ key }: Step, result: StepResult, revision: number): TxnOperationResult {
  switch (result.kind) {
    case StepKind.get:
      return toKeyValue(key, result.found)
    case StepKind.put:
      return { version: result.version, revision }
    default:
      return { deleted: result.deleted, revision }
  }
}
