/** TransactionRequests sends the single requests of transactions: reads, commit steps, validations and reservations. */

import { toKeyValue } from '../../../kv/calls/copies.js'
import type { ReadPosition, WaitOptions } from '../../../kv/kv.js'
import type { KeyState } from '../../../kv/transactions/backend.js'
import { CommandType } from '../../../protocol/entries/command.js'
import { encodeStep, type Step, type StepOutcome } from '../../../protocol/entries/commit-step.js'
import type { TextRange } from '../../../protocol/keys/footprint.js'
import { shardOf, shardOfLatin1, shardsOfRange } from '../../../protocol/keys/sharding.js'
import { Consistency } from '../../../protocol/messages/kv-protocol.js'
import {
  encodeReservation,
  encodeValidation,
  type ReservationRequest,
  type ReservationResponse,
  type Validation,
} from '../../../protocol/messages/transaction-protocol.js'
import type { Router } from '../../router.js'
import type { OperationSender } from '../operation-sender.js'
import { ReadOperation, ReserveOperation, ValidateOperation, WriteOperation } from '../operations.js'

export interface StepResult {
  readonly outcome: StepOutcome
  readonly revision: number
  readonly body?: Uint8Array | undefined
}

const noKey = new Uint8Array(0)

export class TransactionRequests {
  readonly router: Router
  readonly #sender: OperationSender

  constructor(sender: OperationSender, router: Router) {
    this.#sender = sender
    this.router = router
  }

  shardOf(name: string): number {
    return shardOfLatin1(name, 0, this.router.shards)
  }

  shardsOf(range: TextRange): number[] {
    return shardsOfRange(range, this.router.shards)
  }

  async read(key: Uint8Array, options: WaitOptions): Promise<KeyState> {
    const shard = shardOf(key, this.router.shards)
    let position: ReadPosition | undefined
    const onPosition = (reported: ReadPosition) => {
      position = reported
    }
    const query = { group: this.router.groupOf(shard), consistency: Consistency.tracked, onPosition }
    const result = await this.#sender.send(new ReadOperation(query, shard, key), options)
    const { group, index } = position!
    return { entry: toKeyValue(key, result), group, index, isPermanent: result?.isPermanent }
  }

  async step(shard: number, step: Step, options: WaitOptions): Promise<StepResult> {
    const spec = { type: CommandType.step, shard, key: noKey, value: encodeStep(step) }
    const operation = new WriteOperation(this.router.groupOf(shard), spec)
    const { version, revision, body } = await this.#sender.send(operation, options)
    return { outcome: version as StepOutcome, revision, body }
  }

  /** Resolves to null if the reads are valid, and otherwise to the changed key. Rejects with ShardsMovedError. */
  async validate(group: number, validation: Validation, options: WaitOptions): Promise<string | null> {
    const request = { shards: validation.shards, payload: encodeValidation(validation) }
    return this.#sender.send(new ValidateOperation(queryOf(group), request), options)
  }

  /** Rejects with ShardsMovedError if the group does not own all shards of the reservation. */
  async reserve(group: number, reservation: ReservationRequest, options: WaitOptions): Promise<ReservationResponse> {
    const request = { shards: reservation.shards, payload: encodeReservation(reservation) }
    return this.#sender.send(new ReserveOperation(queryOf(group), request), options)
  }
}

function queryOf(group: number) {
  return { group, consistency: Consistency.linearizable, onPosition: undefined }
}
