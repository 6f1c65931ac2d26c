/**
 * Loopback wraps a messenger, and delivers requests to this node by calling the handler directly. A node that
 * coordinates a job usually runs its tasks too, and these requests need no frames, checksums or chunks.
 *
 * Invariant: a request to this node behaves like a request to any other: it is asynchronous, and rejects with the
 * handler's error.
 */
import { UnavailableError } from '../../base/errors.js'
import type { MessengerFace, RequestHandler, RequestOptions } from '../../transport/rpc/messenger.js'
import type { Address } from '../../transport/transport.js'
import type { JobMessenger } from '../api/runner-context.js'

export class Loopback implements JobMessenger {
  readonly #messenger: JobMessenger
  readonly #nodeId: string
  readonly #handlers = new Map<string, RequestHandler>()
  readonly #neverAborted = new AbortController().signal

  constructor(messenger: JobMessenger, nodeId: string) {
    this.#messenger = messenger
    this.#nodeId = nodeId
  }

  get address(): Address {
    return this.#messenger.address
  }

  /** Accepts these requests from other nodes. The first ones wait for `start`, which must register their handlers. */
  serve(methods: readonly string[], start: () => Promise<unknown>): void {
    for (const method of methods)
      this.#messenger.handle(method, (from, payload) => {
        const handle = (bytes: Uint8Array) => this.#handlers.get(method)!(from, bytes, this.#neverAborted)
        if (this.#handlers.has(method)) return handle(payload)
        // The payload may be a view of a buffer that the transport reuses.
        const copy = Buffer.from(payload)
        return start().then(() => handle(copy))
      })
  }

  handle(method: string, handler: RequestHandler): void {
    this.#handlers.set(method, handler)
  }

  async request(to: Address, method: string, payload: Uint8Array, options?: RequestOptions): Promise<Uint8Array> {
    const { address } = this.#messenger
    const handler = to === address ? this.#handlers.get(method) : undefined
    if (handler === undefined) return this.#messenger.request(to, method, payload, options)
    options?.signal?.throwIfAborted()
    const reply = await handler({ nodeId: this.#nodeId, address }, payload, options?.signal ?? this.#neverAborted)
    options?.signal?.throwIfAborted()
    return reply
  }
}

/** The id and the address of a process that is not part of a cluster, and so has only its Loopback. */
export const localNodeId = 'local'

/** A local store has no peers, so this messenger sends nothing and rejects every request. */
export const noMessenger: MessengerFace = {
  address: localNodeId,
  send: () => {},
  onMessage: () => {},
  request: (to) => Promise.reject(new UnavailableError(`${to} cannot be reached from a store without replication`)),
  handle: () => {},
  flush: () => {},
  open: async () => {},
  close: async () => {},
}
