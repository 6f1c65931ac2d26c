/**
 * A child process that serves `echo`, which replies immediately, and `hang`, which never replies. Tests fork and kill
 * it.
 */
import { systemRuntime } from '../../../src/base/runtime.js'
import { Messenger } from '../../../src/transport/rpc/messenger.js'
import { tcp } from '../../../src/transport/tcp.js'
import { clusterId } from './simulated-nodes.js'

const messenger = new Messenger({
  transport: tcp({ listen: process.argv[2] ?? '127.0.0.1:0' }),
  runtime: systemRuntime,
  clusterId,
  nodeId: `process-${process.pid}`,
})
messenger.handle('echo', (_, payload) => payload)
messenger.handle('hang', () => new Promise<Uint8Array>(() => {}))
await messenger.open()
process.send?.(messenger.address)
process.on('disconnect', () => process.exit())
