/** A process that sends and records UDP datagrams, which show what the network does to single packets. */
import { createSocket } from 'node:dgram'
import { childArgument, serve } from '../../../scripts/child.js'

const port = 7000
const socket = createSocket('udp4')
const received: string[] = []
socket.on('message', (message) => received.push(message.toString().trimEnd()))
await new Promise<void>((resolve) => socket.bind(port, childArgument<string>(), resolve))

serve(
  {
    send: ({ ip, text }: { ip: string; text: string }) =>
      new Promise((resolve) => socket.send(text.padEnd(1000), port, ip, resolve)),
    received: () => received,
  },
  async () => void socket.close(),
)
