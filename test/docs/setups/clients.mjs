/** Opens the member with a secret that an example of docs/store/clients.md connects to. */
import { randomBytes } from 'node:crypto'
import { openNode } from 'quorate'
import { tcp } from 'quorate/transport/tcp'

process.env.QUORATE_SECRET = randomBytes(32).toString('base64')
const transport = tcp({ listen: '127.0.0.1:7002', secret: process.env.QUORATE_SECRET })
const node = await openNode({ location: './secured', transport, bootstrap: true, thread: false })
await node.ready()

export const close = () => node.close()
