/**
 * LogThread makes the file system calls of a Raft log on a thread of its own. The engine's thread must not make them,
 * because a slow disk would stop its heartbeats. The thread pool of Node.js must not either, because the application
 * may keep it full.
 *
 * Invariants:
 * 1. Calls run one at a time, in the order in which they were made. Their callers limit how many wait.
 * 2. If the thread ends, every waiting and later call rejects.
 */

import type { Worker } from 'node:worker_threads'
import { ClosedError } from '../../../base/errors.js'
import { moduleUrl } from '../../../base/package-files.js'
import { startThread } from '../../../base/threads.js'
import type { FileCalls } from './file-calls.js'
import { Call, dataBytes, Field, memoryBytes, State, viewsOf } from './log-thread-memory.js'

interface Request {
  readonly call: Call
  readonly descriptor?: number
  readonly position?: number
  readonly length?: number
  readonly flags?: number
  readonly data?: Uint8Array
}

export class LogThread implements FileCalls {
  readonly #worker: Worker
  readonly #views: ReturnType<typeof viewsOf>
  /** The first request is in flight. */
  readonly #queue: { request: Request; resolve(descriptor: number): void; reject(error: unknown): void }[] = []
  #failure: Error | undefined

  constructor() {
    const memory = new SharedArrayBuffer(memoryBytes)
    this.#views = viewsOf(memory)
    this.#worker = startThread(moduleUrl('engine/storage/log/log-thread-main'), {
      name: 'quorate log',
      workerData: memory,
      resourceLimits: { maxYoungGenerationSizeMb: 1 },
    })
    this.#worker.on('error', (error: Error) => this.#fail(error))
    this.#worker.on('exit', () => this.#fail(new ClosedError('The thread that writes the log has ended')))
  }

  /** Resolves when the thread is running, and rejects if it could not be started. */
  async started(): Promise<void> {
    await this.#request({ call: Call.none })
  }

  open(path: string, flags: number): Promise<number> {
    return this.#request({ call: Call.open, data: Buffer.from(path), flags })
  }

  async close(descriptor: number): Promise<void> {
    await this.#request({ call: Call.close, descriptor })
  }

  async write(descriptor: number, bytes: Uint8Array, position: number): Promise<void> {
    for (let done = 0; done < bytes.length; done += dataBytes) {
      const data = bytes.subarray(done, done + dataBytes)
      await this.#request({ call: Call.write, descriptor, data, position: position + done })
    }
  }

  async fill(descriptor: number, position: number, length: number): Promise<void> {
    await this.#request({ call: Call.fill, descriptor, position, length })
  }

  async sync(descriptor: number): Promise<void> {
    await this.#request({ call: Call.sync, descriptor })
  }

  async syncDirectory(path: string): Promise<void> {
    await this.#request({ call: Call.syncDirectory, data: Buffer.from(path) })
  }

  #request(request: Request): Promise<number> {
    if (this.#failure !== undefined) return Promise.reject(this.#failure)
    return new Promise((resolve, reject) => {
      if (this.#queue.push({ request, resolve, reject }) === 1) this.#start(request)
    })
  }

  #start({ call, descriptor = 0, position = 0, flags = 0, data, length = data?.length ?? 0 }: Request): void {
    const { state, numbers } = this.#views
    numbers[Field.call] = call
    numbers[Field.descriptor] = descriptor
    numbers[Field.position] = position
    numbers[Field.length] = length
    numbers[Field.flags] = flags
    if (data !== undefined) this.#views.data.set(data)
    Atomics.store(state, 0, State.requested)
    Atomics.notify(state, 0)
    this.#poll()
  }

  /** A wake-up may stem from the previous call, so the state is read again after each. */
  readonly #poll = (): void => {
    if (this.#failure !== undefined) return
    const { state, numbers, data } = this.#views
    // `waitAsync` calls into the runtime and allocates, even if it has nothing to wait for.
    if (Atomics.load(state, 0) === State.requested) {
      const wait = Atomics.waitAsync(state, 0, State.requested)
      if (wait.async) return void wait.value.then(this.#poll, this.#poll)
    }
    const { resolve, reject } = this.#queue.shift()!
    if (Atomics.load(state, 0) === State.done) resolve(numbers[Field.descriptor]!)
    else {
      const { message, ...fields } = JSON.parse(data.toString('utf8', 0, numbers[Field.length]))
      reject(Object.assign(new Error(message), fields))
    }
    if (this.#queue.length > 0) this.#start(this.#queue[0]!.request)
  }

  #fail(error: Error): void {
    this.#failure ??= error
    for (const { reject } of this.#queue.splice(0)) reject(this.#failure)
  }

  /** Ends the thread, which closes the files that are still open. It also ends with the thread that has started it. */
  async stop(): Promise<void> {
    await this.#worker.terminate()
  }
}
