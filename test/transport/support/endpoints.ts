/** TCP endpoints that answer one request, for tests of who can connect to whom. */
import { systemRuntime } from '../../../src/base/runtime.js'
import type { QuorateError } from '../../../src/index.js'
import { Messenger } from '../../../src/transport/rpc/messenger.js'
import { type TcpOptions, type TcpTransport, tcp } from '../../../src/transport/tcp.js'
import { clusterId } from './simulated-nodes.js'

export interface TestEndpoint {
  readonly transport: TcpTransport
  readonly messenger: Messenger
  /** What `onRefused` has reported. */
  readonly refusals: string[]
  /**
   * Resolves to the permissions that the server grants (`full` or `restricted`), or to the code and text of an error.
   */
  ask(server: TestEndpoint | string): Promise<string>
}

/** Returns a function that opens an endpoint, which is closed after the test. Call it inside `describe`. */
export function useEndpoints(): (nodeId: string, options: TcpOptions) => Promise<TestEndpoint> {
  const messengers: Messenger[] = []
  afterEach(() => Promise.all(messengers.splice(0).map((messenger) => messenger.close())))
  return async (nodeId, options) => {
    const refusals: string[] = []
    const transport = tcp({
      handshakeTimeoutMs: 600_000,
      onRefused: (kind, _remote, detail) => refusals.push(`${kind}: ${detail}`),
      ...options,
    })
    const messenger = new Messenger({ transport, runtime: systemRuntime, clusterId, nodeId, clientMethods: ['who'] })
    messengers.push(messenger)
    messenger.handle('who', ({ identity }) => Buffer.from(identity?.rights === undefined ? 'full' : 'restricted'))
    await messenger.open()
    const ask = (server: TestEndpoint | string): Promise<string> =>
      messenger
        .request(typeof server === 'string' ? server : server.transport.address, 'who', Buffer.alloc(0), {
          timeoutMs: 40_000,
        })
        .then(String, ({ code, message }: QuorateError) => `${code}: ${message}`)
    return { transport, messenger, refusals, ask }
  }
}
