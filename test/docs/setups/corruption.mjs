// A healthy cluster to check.
import { openNode } from 'quorate'
import { tcp } from 'quorate/transport/tcp'

const nodes = ['127.0.0.1:7001', '127.0.0.1:7002', '127.0.0.1:7003'].map((address, at) => ({ id: 'abc'[at], address }))
const options = { bootstrap: { nodes }, thread: false }
const members = await Promise.all(
  nodes.map(({ id, address }) =>
    openNode({ id, location: `./data/${id}`, transport: tcp({ listen: address }), ...options }),
  ),
)
await Promise.all(members.map((node) => node.ready()))
globalThis.store = members[0]

export const close = () => Promise.all(members.map((node) => node.close()))
