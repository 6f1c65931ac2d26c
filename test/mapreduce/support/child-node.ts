/**
 * A JobRunner in its own process, reachable over TCP. process-cluster.ts starts it and controls it over the IPC
 * channel.
 */
import { systemRuntime } from '../../../src/base/runtime.js'
import { fromItems, toFolder } from '../../../src/mapreduce/index.js'
import { JobRunner } from '../../../src/mapreduce/runner.js'
import { ModelKV } from '../../../src/testing/model-kv.js'
import { Messenger } from '../../../src/transport/rpc/messenger.js'
import { tcp } from '../../../src/transport/tcp.js'
import { clusterId, fastTiming, jobs } from './cluster.js'
import type { ChildMessage, ParentMessage } from './process-cluster.js'

const [id, temporaryFolder] = process.argv.slice(2) as [string, string]
let peers: readonly { id: string; address: string }[] = []

const messenger = new Messenger({
  transport: tcp({ listen: '127.0.0.1:0' }),
  runtime: systemRuntime,
  clusterId,
  nodeId: id,
})
await messenger.open()
const runner = new JobRunner({
  messenger,
  nodeId: id,
  jobs,
  temporaryFolder,
  workers: 1,
  timing: fastTiming,
  kv: new ModelKV({ runtime: systemRuntime }),
  peers: () => peers,
})

const send = (message: ChildMessage): void => {
  process.send?.(message)
}

process.on('message', (message: ParentMessage) => {
  if (message.type === 'peers') peers = message.peers
  else
    runner.run({
      job: 'steered',
      input: fromItems(message.items),
      output: toFolder(message.output),
      params: message.params,
      splitBytes: 1,
      reducers: 2,
    })
})
// The parent has exited, so this process is no longer needed.
process.on('disconnect', () => process.exit())
send({ type: 'address', address: messenger.address })
