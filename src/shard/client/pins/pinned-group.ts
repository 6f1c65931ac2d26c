/**
 * PinnedGroup reads one group's part of a snapshot from a replica that has its pin: this node's own if possible, and
 * otherwise the leader or any other.
 *
 * Invariant: reads go to the group that had a shard at the snapshot, wherever the shard is now.
 */
import { Reader } from '../../../base/codec.js'
import type { NodeId } from '../../../base/node-id.js'
import { pause } from '../../../base/waiting.js'
import { stepOptions } from '../../../kv/calls/kv-conveniences.js'
import type { ReadOptions } from '../../../kv/kv.js'
import { snapshotLost } from '../../../kv/snapshots/source.js'
import {
  Consistency,
  type ReadKey,
  readScanPage,
  type ScanPage,
  type ScanRequest,
  writeReadKeys,
  writeScanRequest,
} from '../../../protocol/messages/kv-protocol.js'
import { PinnedForm, PinnedOutcome, writePinnedHead } from '../../../protocol/messages/pin-protocol.js'
import { PinnedReadOperation, ShardsMovedError } from '../operations.js'
import type { PinContext } from './pin-attempt.js'

const maxKeysPerRequest = 256
/** A replica that has not reached the pin is passed over for this long. */
const behindMs = 50
const behindPauseMs = 5

export class PinnedGroup {
  readonly #context: PinContext
  readonly #id: string
  readonly #group: number
  readonly #index: number
  /** The time until which each node is passed over. It is Infinity for one that will never have the pin. */
  readonly #avoidedUntilMs = new Map<NodeId, number>()

  constructor(context: PinContext, id: string, group: number, index: number) {
    this.#context = context
    this.#id = id
    this.#group = group
    this.#index = index
  }

  /** Reads keys in the given form. Without keys, it only checks that a replica has the pin. */
  async read<Result>(
    form: PinnedForm,
    keys: readonly ReadKey[],
    decode: (reader: Reader) => Result,
    options: ReadOptions,
  ) {
    const next = stepOptions(this.#context, options)
    const results: Result[] = []
    do {
      const writer = writePinnedHead(this.#id, this.#index, form)
      writeReadKeys(writer, keys.slice(results.length, results.length + maxKeysPerRequest))
      const reader = await this.#request(writer.view(), next)
      while (reader.remaining > 0) results.push(decode(reader))
    } while (results.length < keys.length)
    return results
  }

  async page(request: ScanRequest, options: ReadOptions): Promise<ScanPage> {
    const writer = writePinnedHead(this.#id, this.#index, PinnedForm.page)
    writeScanRequest(writer, request)
    return readScanPage(await this.#request(writer.view(), stepOptions(this.#context, options)))
  }

  async #request(payload: Uint8Array, next: () => ReadOptions): Promise<Reader> {
    const { runtime, router, sender } = this.#context
    const group = this.#group
    const query = { group, consistency: Consistency.stale, onPosition: undefined }
    const isAvoided = (node: NodeId) => (this.#avoidedUntilMs.get(node) ?? Number.NEGATIVE_INFINITY) > runtime.nowMs()
    const lacksPin = (node: NodeId) => this.#avoidedUntilMs.get(node) === Number.POSITIVE_INFINITY
    for (;;) {
      const options = next()
      const { body, from } = await sender
        .send(new PinnedReadOperation(query, { payload, isAvoided }), options)
        .catch((error) => {
          throw error instanceof ShardsMovedError ? snapshotLost(`group ${group} has been removed`) : error
        })
      const reader = new Reader(body)
      const outcome = reader.u8()
      if (outcome === PinnedOutcome.served) {
        options.onPosition?.({ group, index: this.#index })
        return reader
      }
      if (outcome === PinnedOutcome.ended) throw snapshotLost(`in group ${group}, ${reader.text()}`)
      const wasAvoided = isAvoided(from)
      const untilMs = outcome === PinnedOutcome.behind ? runtime.nowMs() + behindMs : Number.POSITIVE_INFINITY
      this.#avoidedUntilMs.set(from, untilMs)
      if (router.membersOf(group).every(lacksPin))
        throw snapshotLost(`no replica of group ${group} has it any more, as after a restart of all of them`)
      if (wasAvoided) await pause(runtime, behindPauseMs, options.signal)
    }
  }
}
