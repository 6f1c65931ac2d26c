/**
 * A link connects the application's thread with the engine's thread. Each side calls the functions of the other by
 * name (messages.ts), and everything that one event loop tick produces crosses in one message.
 *
 * Invariants:
 * 1. Functions run in the order in which they were requested.
 * 2. Arguments and results that are bytes are copied at once. Other values are cloned at the flush, and must not change.
 * 3. The bytes that the other side has not received yet are limited. At the limit `offer` drops and `call` rejects. Only
 *    responses, and the few messages of `notify`, pass it.
 * 4. Every call settles: with its response, with its signal's reason, or with the reason for closing the link.
 */
import { type MessagePort, receiveMessageOnPort } from 'node:worker_threads'
import { warnOfFailure } from '../../base/background.js'
import { isBytes } from '../../base/bytes.js'
import { Writer } from '../../base/codec.js'
import { OverloadedError, UnavailableError } from '../../base/errors.js'
import { IdMap } from '../../base/id-map.js'
import { systemRuntime } from '../../base/runtime.js'
import { whenAborted } from '../../base/signals.js'
import { type ClonedError, cloneError, restoreError } from './cloned-errors.js'

/** A function that is reached by `call` gets one more argument: a signal, which aborts when the caller gives up. */
type Functions<Api> = { readonly [Name in keyof Api]: (...args: never[]) => unknown }
type CallArguments<Args> = Args extends [...infer Own, AbortSignal] ? Own : never

const Kind = { notification: 0, call: 1, query: 2, result: 3, error: 4, cancel: 5 } as const
type Kind = (typeof Kind)[keyof typeof Kind]

/**
 * `items` holds each message as its kind, id, name, number of values, and the values. The values that are bytes lie in
 * `bytes`, one after the other: `items` has their lengths, at the indexes in `byteIndexes`.
 */
export type Batch = [items: unknown[], byteIndexes: number[], bytes: ArrayBuffer, cost: number]

/** The indexes of the shared counters: the bytes on their way to each side, and the id of the last answered query. */
const Slot = { application: 0, engine: 1, answered: 2 } as const
export const linkMemoryBytes = 4 * Object.keys(Slot).length

export interface LinkOptions {
  readonly side: 'application' | 'engine'
  readonly port: { postMessage(batch: Batch, transfer: ArrayBuffer[]): void }
  /** Carries the answers to queries, which must overtake the messages that wait in `port`. */
  readonly answers: MessagePort
  readonly memory: SharedArrayBuffer
  /** Default: 128 MiB. */
  readonly maxQueuedBytes?: number
}

/** The approximate memory of a message besides its bytes. */
const messageOverheadBytes = 512
const initialWriterBytes = 64 * 1024
const maxRetainedWriterBytes = 4 * 1024 * 1024

interface PendingCall {
  resolve(result: unknown): void
  reject(error: unknown): void
}

export class Link<Local extends Functions<Local>, Remote extends Functions<Remote>> {
  readonly #options: LinkOptions
  readonly #counters: Int32Array
  readonly #outgoingSlot: number
  readonly #functions: Partial<Local> = {}
  readonly #calls = new IdMap<PendingCall>()
  readonly #running = new IdMap<AbortController>()
  #items: unknown[] = []
  #byteIndexes: number[] = []
  #bytes = new Writer(initialWriterBytes)
  #messages = 0
  #isFlushScheduled = false
  #lastId = 0
  #lastQuery = 0
  #closed: { readonly reason: unknown } | null = null

  constructor(options: LinkOptions) {
    this.#options = options
    this.#counters = new Int32Array(options.memory)
    this.#outgoingSlot = options.side === 'engine' ? Slot.application : Slot.engine
  }

  /** Adds functions that the other side may call. A request for a function that is missing is ignored. */
  serve(functions: Partial<Local>): void {
    Object.assign(this.#functions, functions)
  }

  get #cost(): number {
    return this.#bytes.length + this.#messages * messageOverheadBytes
  }

  get #isFull(): boolean {
    const { maxQueuedBytes = 128 * 1024 * 1024 } = this.#options
    return Atomics.load(this.#counters, this.#outgoingSlot) + this.#cost >= maxQueuedBytes
  }

  /** Runs a function without awaiting it, even if the queue is full. Use it only for what happens a few times. */
  notify<Name extends keyof Remote>(name: Name, ...args: Parameters<Remote[Name]>): void {
    this.#add(Kind.notification, 0, name, args)
  }

  /** Like `notify`, but returns false and does nothing if the queue is full. */
  offer<Name extends keyof Remote>(name: Name, ...args: Parameters<Remote[Name]>): boolean {
    if (this.#isFull) return false
    this.#add(Kind.notification, 0, name, args)
    return true
  }

  /** Runs a function, and settles as it does. Rejects with OverloadedError if the queue is full. */
  call<Name extends keyof Remote>(
    name: Name,
    args: CallArguments<Parameters<Remote[Name]>>,
    signal?: AbortSignal,
  ): Promise<Awaited<ReturnType<Remote[Name]>>> {
    return new Promise((resolve, reject) => {
      signal?.throwIfAborted()
      if (this.#closed !== null) throw this.#closed.reason
      if (this.#isFull) throw new OverloadedError('The queue between the threads of the node is full: retry later')
      const id = ++this.#lastId
      const stopListening =
        signal &&
        whenAborted(signal, () => {
          this.#calls.take(id)?.reject(signal.reason)
          this.#add(Kind.cancel, id, '', [])
        })
      const settle =
        <Value>(then: (value: Value) => void) =>
        (value: Value) => {
          stopListening?.()
          then(value)
        }
      this.#calls.set(id, { resolve: settle(resolve), reject: settle(reject) })
      this.#add(Kind.call, id, name, args)
    })
  }

  /**
   * Runs a synchronous function after everything that was requested before, and blocks this thread until it has its
   * result. Returns undefined if that takes longer than `timeoutMs`. While such a query is unanswered, further ones
   * return undefined at once, so a thread that hangs blocks its caller only once.
   */
  query<Name extends keyof Remote>(name: Name, timeoutMs: number): ReturnType<Remote[Name]> | undefined {
    const counters = this.#counters
    const previous = this.#lastQuery
    if (this.#closed !== null || Atomics.load(counters, Slot.answered) !== previous) return undefined
    // Discard an answer that came too late.
    receiveMessageOnPort(this.#options.answers)
    this.#lastQuery = (previous + 1) | 0
    this.#add(Kind.query, this.#lastQuery, name, [])
    this.flush()
    const deadlineMs = systemRuntime.nowMs() + timeoutMs
    // A wake-up may stem from the previous answer.
    while (Atomics.load(counters, Slot.answered) === previous)
      if (Atomics.wait(counters, Slot.answered, previous, deadlineMs - systemRuntime.nowMs()) === 'timed-out')
        return undefined
    return receiveMessageOnPort(this.#options.answers)?.message
  }

  #add(kind: Kind, id: number, name: PropertyKey, values: readonly unknown[]): void {
    if (this.#closed !== null) return
    const items = this.#items
    items.push(kind, id, name, values.length)
    for (const value of values) {
      if (typeof value === 'object' && isBytes(value)) {
        this.#byteIndexes.push(items.length)
        this.#bytes.raw(value)
        items.push(value.length)
      } else items.push(value)
    }
    this.#messages++
    if (this.#isFlushScheduled) return
    this.#isFlushScheduled = true
    systemRuntime.defer(() => {
      this.#isFlushScheduled = false
      this.flush()
    })
  }

  /** Sends the queued messages now, instead of at the end of the event loop tick. */
  flush(): void {
    if (this.#messages === 0) return
    const bytes = Buffer.allocUnsafeSlow(this.#bytes.length)
    bytes.set(this.#bytes.view())
    const batch: Batch = [this.#items, this.#byteIndexes, bytes.buffer, this.#cost]
    Atomics.add(this.#counters, this.#outgoingSlot, this.#cost)
    this.#items = []
    this.#byteIndexes = []
    this.#messages = 0
    if (bytes.length > maxRetainedWriterBytes) this.#bytes = new Writer(initialWriterBytes)
    else this.#bytes.reset()
    this.#options.port.postMessage(batch, [bytes.buffer])
  }

  /** Handles a message from the port. */
  receive([items, byteIndexes, bytes, cost]: Batch): void {
    Atomics.sub(this.#counters, Slot[this.#options.side], cost)
    let offset = 0
    for (const index of byteIndexes) {
      const length = items[index] as number
      items[index] = Buffer.from(bytes, offset, length)
      offset += length
    }
    for (let index = 0; index < items.length && this.#closed === null;) {
      const end = index + 4 + (items[index + 3] as number)
      try {
        const values = items.slice(index + 4, end)
        this.#handle(items[index] as Kind, items[index + 1] as number, items[index + 2] as keyof Local, values)
      } catch (error) {
        warnOfFailure(error)
      }
      index = end
    }
  }

  #handle(kind: Kind, id: number, name: keyof Local, values: unknown[]): void {
    const run = this.#functions[name] as ((...args: unknown[]) => unknown) | undefined
    switch (kind) {
      case Kind.notification:
        return void run?.(...values)
      case Kind.call:
        return this.#runCall(id, (signal) => run?.(...values, signal))
      case Kind.query:
        return this.#answer(id, run)
      case Kind.result:
        return this.#calls.take(id)?.resolve(values[0])
      case Kind.error:
        return this.#calls.take(id)?.reject(restoreError(values[0] as ClonedError))
      case Kind.cancel:
        return this.#running.take(id)?.abort(new UnavailableError('The requester cancelled the request'))
    }
  }

  #runCall(id: number, run: (signal: AbortSignal) => unknown): void {
    const controller = new AbortController()
    this.#running.set(id, controller)
    const respond = (kind: Kind, value: unknown) => {
      if (this.#running.take(id) !== undefined) this.#add(kind, id, '', [value])
    }
    new Promise((resolve) => resolve(run(controller.signal))).then(
      (result) => respond(Kind.result, result),
      (error: unknown) => respond(Kind.error, cloneError(error)),
    )
  }

  #answer(id: number, run: (() => unknown) | undefined): void {
    try {
      this.#options.answers.postMessage(run?.())
    } finally {
      Atomics.store(this.#counters, Slot.answered, id)
      Atomics.notify(this.#counters, Slot.answered)
    }
  }

  /** Rejects all pending and later calls with `reason`, and aborts the functions that run here. Idempotent. */
  close(reason: unknown): void {
    if (this.#closed !== null) return
    this.#closed = { reason }
    this.#messages = 0
    this.#options.answers.close()
    for (const call of this.#calls.values()) call.reject(reason)
    for (const controller of this.#running.values()) controller.abort(reason)
  }
}
