// A cluster with two keys to back up, and an empty one to restore into.
import { openNode } from 'quorate'
import { tcp } from 'quorate/transport/tcp'

const open = (id, listen) =>
  openNode({ id, location: `./${id}`, transport: tcp({ listen }), bootstrap: true, thread: false })
const source = await open('source', '127.0.0.1:7001')
const empty = await open('empty', '127.0.0.1:7003')
await Promise.all([source.ready(), empty.ready()])
await source.kv.put('greeting', 'hello')
await source.kv.put('farewell', 'goodbye')
globalThis.store = source

export const close = () => Promise.all([source.close(), empty.close()])
