/**
 * EngineThread starts and ends the engine's thread of one member, from the application's thread. While the thread runs,
 * the application's transport object is the handle on the transport inside it.
 *
 * Invariant: however the thread ends, the link is closed, so every call that waits for the thread settles.
 */

import { getDefaultResultOrder } from 'node:dns'
import { getDefaultAutoSelectFamily } from 'node:net'
import { MessageChannel, receiveMessageOnPort, type Worker } from 'node:worker_threads'
import { notify } from '../../base/background.js'
import { ClosedError, messageOf, QuorateError } from '../../base/errors.js'
import { moduleUrl } from '../../base/package-files.js'
import { startThread } from '../../base/threads.js'
import { attachCopy, type TransportHandle, transportsInUse } from '../../transport/portable.js'
import type { Address, Transport } from '../../transport/transport.js'
import type { MemberOptions } from '../options.js'
import { restoreError } from './cloned-errors.js'
import { detachCredentials } from './credential-functions.js'
import { Link, linkMemoryBytes } from './link.js'
import type { EngineLink, EngineOptions, ThreadData } from './messages.js'

/**
 * Dead buffers count against the limit of the old generation until a minor collection frees them. With V8's default of
 * 48 MB those are so rare that a leader which serves reads can run several full collections a second. With 12 MB they
 * are so frequent that they slow down writes, whose records survive them.
 */
const resourceLimits = { maxYoungGenerationSizeMb: 24 }

/** The longest time for which a synchronous call, such as `status`, blocks the application while the engine is busy. */
export const queryTimeoutMs = 1000

/** The threads that are running. They share one listener, however many nodes a process has. */
const running = new Set<EngineThread>()

/**
 * When the process exits, Node.js interrupts each thread wherever it is. If that is inside the creation of an iterator,
 * classic-level loses track of it, and LevelDB aborts the process. The engines are therefore halted between two tasks.
 */
function haltEngines(): void {
  for (const { link } of running) {
    // The query must come in a message of its own, so that no other work follows its answer.
    link.flush()
    link.query('halt', queryTimeoutMs)
    link.close(new ClosedError('The process is exiting'))
  }
}

/**
 * Ends all engines as the exit of the process would, but without blocking. It resolves when their calls to the disk
 * have returned, after which the process can exit at once. Their nodes are unusable.
 */
export async function stopEngines(): Promise<void> {
  haltEngines()
  await Promise.all([...running].map((thread) => thread.stop()))
}

export class EngineThread {
  readonly link: EngineLink
  /** Called if the thread ends without `stop`. The link is closed by then. */
  onDeath: (error: QuorateError) => void = () => {}
  /** Whether the thread has ended without `stop`. */
  isDead = false
  readonly #worker: Worker
  readonly #transport: Transport
  readonly #handle: TransportHandle
  #isOpen = false
  #isStopping = false
  #hasTransport = true

  /** Throws if no thread can be started. The transport must be portable. */
  constructor(options: MemberOptions) {
    const { port1: port, port2: threadPort } = new MessageChannel()
    const { port1: answers, port2: threadAnswers } = new MessageChannel()
    const memory = new SharedArrayBuffer(linkMemoryBytes)
    const link: EngineLink = new Link({ side: 'application', port, answers, memory })
    this.link = link
    this.#transport = options.transport
    this.#handle = attachCopy(options.transport, {
      send: (to, frame) => link.offer('sendFrame', to, frame),
      secure: (security) => {
        link.notify('secure', security)
        if (this.#isOpen) link.query('settle', queryTimeoutMs)
      },
      // A thread that has ended has no sockets left.
      close: () =>
        link
          .call('closeTransport', [])
          .catch((error) => (error instanceof ClosedError ? undefined : Promise.reject(error))),
    })
    try {
      const network = { resultOrder: getDefaultResultOrder(), autoSelectFamily: getDefaultAutoSelectFamily() }
      const { recipe } = this.#handle
      const ports = { port: threadPort, answers: threadAnswers }
      const { plain, credentials } = detachCredentials(engineOptionsOf(options))
      link.serve({ credentials })
      const data = { options: plain, transport: recipe, ...ports, memory, network }
      this.#worker = startThread(
        moduleUrl('node/thread/engine-main'),
        { name: 'quorate engine', workerData: data as ThreadData, transferList: Object.values(ports), resourceLimits },
        recipe.kind === 'module',
      )
    } catch (error) {
      this.#handle.detach()
      port.close()
      answers.close()
      throw error
    }
    transportsInUse.add(this.#transport)
    if (running.add(this).size === 1) process.on('exit', haltEngines)
    link.serve({
      warning: (warning) => process.emitWarning(restoreError(warning) as Error),
      connectionRefused: (...args) => notify(() => this.#handle.onRefused?.(...args)),
    })
    port.on('message', (batch) => link.receive(batch))
    let cause: unknown
    this.#worker.on('error', (error) => (cause ??= error))
    this.#worker.on('exit', (code) => {
      // The exit can overtake the thread's last messages.
      for (let last = receiveMessageOnPort(port); last; last = receiveMessageOnPort(port)) link.receive(last.message)
      port.close()
      running.delete(this)
      if (running.size === 0) process.off('exit', haltEngines)
      if (this.#isStopping) return
      this.isDead = true
      const reason = cause === undefined ? `it exited with code ${code}` : messageOf(cause)
      const error = new QuorateError('THREAD_FAILED', `The engine's thread has ended: ${reason}`, false, { cause })
      link.close(new ClosedError('The node has stopped serving after a failure', { cause: error }))
      this.onDeath(error)
    })
  }

  /** Called when the member is open, with the address of its transport. */
  setOpen(address: Address): void {
    this.#isOpen = true
    this.#handle.setAddress(address)
  }

  /** Ends the thread, and gives the transport back to the application. */
  async stop(): Promise<void> {
    this.#isStopping = true
    this.link.close(new ClosedError('The node is closed'))
    await this.#worker.terminate()
    this.releaseTransport()
  }

  /** Gives the transport back to the application, which may then open another node with it. */
  releaseTransport(): void {
    if (!this.#hasTransport) return
    this.#hasTransport = false
    this.#handle.detach()
    transportsInUse.delete(this.#transport)
  }
}

function engineOptionsOf(options: MemberOptions): EngineOptions {
  const { transport: _, logger, runtime, openDatabase, onUpgrade, jobs, jobStorage, locks, ...plain } = options
  const { bootstrap } = plain
  // Structured cloning would drop the inherited fields of a node, and fail on its methods.
  const nodes =
    typeof bootstrap === 'object' && bootstrap.nodes?.map((node) => ({ id: node?.id, address: node?.address }))
  return {
    ...plain,
    ...(nodes && { bootstrap: { ...(bootstrap as object), nodes } }),
  }
}
