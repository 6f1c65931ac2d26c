/** A process with a TCP server and an anonymous client. The sockets are real, but the test advances the clock. */
import { subscribe } from 'node:diagnostics_channel'
import type { Socket } from 'node:net'
import { childArgument, serve } from '../../../scripts/child.js'
import { SimulatedRuntime } from '../../../src/testing/simulated-runtime.js'
import { type TcpSecurity, tcp } from '../../../src/transport/tcp.js'

const runtime = new SimulatedRuntime({ seed: 1 })
const options = { ...childArgument<TcpSecurity>(), runtime }
const server = tcp({ ...options, listen: '127.0.0.1:7001' })
const client = tcp(options)
const events: string[] = []
const sockets: Socket[] = []
subscribe('net.client.socket', (message) => sockets.push((message as { socket: Socket }).socket))
client.onPeerState((_peer, state, _reason, isDown) => events.push(isDown ? 'down' : state))
for (const transport of [server, client]) await transport.open((_, frame) => events.push(String(frame)))

serve(
  {
    request: (text: string) => client.send(server.address, Buffer.from(text)),
    push: (text: string) => server.send(client.address, Buffer.from(text)),
    sweep: (count: number) => runtime.advance(250 * count),
    closeClient: () => client.close(),
    events: () => events,
    sockets: () => sockets.length,
    connecting: () => sockets.filter((socket) => socket.connecting).length,
  },
  async () => void (await Promise.all([client.close(), server.close()])),
)
