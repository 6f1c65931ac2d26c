/** A transport module for tests. It is `tcp()`, and makes the thread that has loaded it do what a test broadcasts. */
import { BroadcastChannel, isMainThread } from 'node:worker_threads'
import { type TcpOptions, tcp } from 'quorate/transport/tcp'

export interface ControlledOptions extends TcpOptions {
  /** The name of a BroadcastChannel. */
  readonly control?: string
  readonly needsMainThread?: boolean
}

export const controlledModule = new URL(import.meta.url)

const commands: Record<string, (gate: Int32Array) => void> = {
  throw: () => {
    throw Object.assign(new RangeError('a bug in the adapter'), { code: 'ADAPTER_BUG' })
  },
  exit: () => process.exit(7),
  warn: () => process.emitWarning('from the thread', { code: 'ADAPTER_WARNING', detail: 'more' }),
  /** Sets the gate to 1, and hangs until it has another value. */
  hang: (gate) => {
    Atomics.store(gate, 0, 1)
    Atomics.wait(gate, 0, 1)
  },
}

export default function create({ control, needsMainThread, ...options }: ControlledOptions) {
  if (needsMainThread && !isMainThread) throw new Error('this adapter needs the main thread')
  if (control !== undefined) {
    const channel = new BroadcastChannel(control)
    channel.onmessage = (event) => {
      const [command, gate] = (event as MessageEvent).data
      commands[command]!(gate)
    }
    channel.unref()
  }
  return tcp(options)
}
