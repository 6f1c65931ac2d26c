/** A KvClient in simulated time. The test plays the cluster: it inspects each request and scripts the reply. */

import { Reader, Writer } from '../../../src/base/codec.js'
import {
  type CommandBatch,
  type CommandResult,
  CommandStatus,
  readBatch,
} from '../../../src/protocol/entries/command.js'
import { shardOf } from '../../../src/protocol/keys/sharding.js'
import { defaultLimits } from '../../../src/protocol/limits.js'
import {
  type Consistency,
  type ReadKey,
  type ReadResult,
  type ReplyStatus,
  RequestKind,
  readReadKeys,
  readRequestHead,
  readScanRequest,
  type ScanRequest,
  writeReadResult,
  writeResults,
} from '../../../src/protocol/messages/kv-protocol.js'
import type { Assent } from '../../../src/raft/types.js'
import { KvClient, type KvClientOptions } from '../../../src/shard/client/kv-client.js'
import { DirectChannel, type DirectChannelOptions } from '../../../src/shard/client/request-channel.js'
import { makeClusterMap } from '../../../src/shard/map/initial-map.js'
import { Router } from '../../../src/shard/router.js'
import { SimulatedRuntime } from '../../../src/testing/simulated-runtime.js'
import { ManualMessenger } from '../../engine/support/engine-fixture.js'

export const router = new Router(
  makeClusterMap({ nodes: ['a', 'b', 'c'].map((id) => ({ id, address: `address of ${id}` })), groups: 2, shards: 8 }),
)

/** A decoded request, as a node received it. */
export interface ReceivedRequest {
  readonly requestId: number
  readonly kind: RequestKind
  readonly consistency: Consistency
  readonly assent: Assent | undefined
  readonly group: number
  readonly node: string
  readonly batch: CommandBatch | null
  readonly keys: readonly ReadKey[]
  readonly scan: ScanRequest | null
}

export class ClientFixture {
  readonly runtime: SimulatedRuntime
  readonly messenger = new ManualMessenger()
  readonly channel: DirectChannel
  readonly client: KvClient
  #consumed = 0
  /**
   * The log time that the groups report. The fixture replies to time requests immediately, and hides them from the
   * test.
   */
  timeMs = 0
  timeRequests = 0

  constructor(options: Partial<KvClientOptions> & { seed?: number; local?: DirectChannelOptions['local'] } = {}) {
    this.runtime = new SimulatedRuntime({ seed: options.seed ?? 1 })
    this.channel = new DirectChannel({
      runtime: this.runtime,
      messenger: this.messenger,
      router: options.router ?? router,
      local: options.local ?? null,
    })
    // The scripted nodes answer no probes. links.test.ts tests those with whole nodes.
    this.channel.links.close()
    this.client = new KvClient({
      runtime: this.runtime,
      channel: this.channel,
      router,
      limits: defaultLimits,
      requestTimeoutMs: 10_000,
      attemptTimeoutMs: 1000,
      maxWaitingOperations: 1000,
      maxWaitingBytes: 1024 * 1024,
      ...options,
    })
  }

  /**
   * Runs all due tasks, advances the time by `afterMs`, and returns the requests that were sent since the last call.
   */
  async requests(afterMs = 0): Promise<ReceivedRequest[]> {
    await this.runtime.advance(0)
    await this.#replyToTimeRequests()
    await this.runtime.advance(afterMs)
    await this.#replyToTimeRequests()
    const newMessages = this.messenger.sent.slice(this.#consumed)
    this.#consumed = this.messenger.sent.length
    return newMessages.map(({ to, body }) => {
      const reader = new Reader(body)
      const head = readRequestHead(reader, 'd')
      const payload = reader.raw(reader.remaining)
      return {
        ...head,
        node: to.replace('address of ', ''),
        batch: head.kind === RequestKind.write ? readBatch(payload) : null,
        keys: head.kind === RequestKind.read ? readReadKeys(new Reader(payload)) : [],
        scan: head.kind === RequestKind.scan ? readScanRequest(new Reader(payload)) : null,
      }
    })
  }

  async #replyToTimeRequests(): Promise<void> {
    for (;;) {
      const sent = this.messenger.sent.slice(this.#consumed)
      const timeQueries = sent.filter(({ body }) => readRequestHead(new Reader(body), '').kind === RequestKind.time)
      if (timeQueries.length === 0) return
      this.messenger.sent.splice(this.#consumed, sent.length, ...sent.filter((each) => !timeQueries.includes(each)))
      for (const { to, body } of timeQueries) {
        this.timeRequests++
        const { requestId } = readRequestHead(new Reader(body), '')
        const node = to.replace('address of ', '')
        this.messenger.deliver(18, node, new Writer().varint(requestId).u8(0).varint(this.timeMs).finish())
      }
      await this.runtime.advance(0)
    }
  }

  /** Returns the single request that is sent within `withinMs`. Throws if there is none or more than one. */
  async request(withinMs = 2000): Promise<ReceivedRequest> {
    for (let waitedMs = 0; waitedMs <= withinMs; waitedMs++) {
      const found = await this.requests(waitedMs === 0 ? 0 : 1)
      if (found.length > 1) throw new Error(`Expected one request, got ${found.length}`)
      if (found.length === 1) return found[0]!
    }
    throw new Error(`No request was sent within ${withinMs} ms`)
  }

  reply({ requestId, node }: ReceivedRequest, status: number, body: Uint8Array = new Uint8Array(0)): void {
    this.messenger.deliver(18, node, new Writer().varint(requestId).u8(status).raw(body).finish())
  }

  replyWrites(request: ReceivedRequest, results: readonly CommandResult[], timeMs = 0): void {
    const writer = new Writer()
    writeResults(writer, { results, timeMs })
    this.reply(request, 0, writer.finish())
  }

  /** Replies `ok` to each write of a request, with the write's sequence number as its version. */
  acknowledge(request: ReceivedRequest): void {
    this.replyWrites(
      request,
      request.batch!.commands.map(({ sequence }) => ({ status: CommandStatus.ok, version: sequence, revision: 1 })),
    )
  }

  replyReads(request: ReceivedRequest, results: readonly (ReadResult | undefined)[]): void {
    const writer = new Writer().varint(results.length)
    for (const result of results) writeReadResult(writer, result)
    this.reply(request, 0, writer.varint(7).finish())
  }

  refuse(request: ReceivedRequest, status: ReplyStatus, text = ''): void {
    this.reply(request, status, Buffer.from(text))
  }
}

/** Returns an object that reflects a promise's current state, so that a test can inspect it without awaiting. */
export function trackPromise<T>(promise: Promise<T>): {
  state: 'pending' | 'resolved' | 'rejected'
  value: T | undefined
  error: unknown
} {
  const outcome: { state: 'pending' | 'resolved' | 'rejected'; value: T | undefined; error: unknown } = {
    state: 'pending',
    value: undefined,
    error: undefined,
  }
  promise.then(
    (value) => {
      outcome.state = 'resolved'
      outcome.value = value
    },
    (error: unknown) => {
      outcome.state = 'rejected'
      outcome.error = error
    },
  )
  return outcome
}

/** Returns a key that belongs to a group. Each `index` gives a different key. */
export function keyIn(group: number, index = 0): string {
  for (let suffix = 0, found = 0; ; suffix++) {
    const key = `key${suffix}`
    if (router.groupOf(shardOfKey(key)) === group && found++ === index) return key
  }
}

function shardOfKey(key: string): number {
  return shardOf(Buffer.from(key), router.shards)
}
