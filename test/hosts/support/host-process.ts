/** The process on one host of a HostCluster: a member or a client, with its load. */
import { randomBytes } from 'node:crypto'
import { subscribe } from 'node:diagnostics_channel'
import type { DiagnosticsMessage } from 'quorate'
import { childArgument, notify, serve } from '../../../scripts/child.js'
import { type HostNodeOptions, openHostNode } from '../../support/network/host-node.js'
import { HostLoad, type LoadOptions, type LoadRecords, type LoopName } from './host-load.js'

subscribe('quorate', (message) => notify((message as DiagnosticsMessage).text))
const node = await openHostNode(childArgument<HostNodeOptions>())
await node.ready()
let load: HostLoad

serve(
  {
    status: () => node.status(),
    groupOf: async (key: string) => (await node.cluster.explain(key)).group,
    putAll: ({ keys, bytes }: { keys: string[]; bytes: number }) =>
      Promise.all(keys.map(async (key) => (await node.kv.put(key, randomBytes(bytes))).version)),
    start: (options: LoadOptions) => {
      load = new HostLoad(node, options)
    },
    progress: (loops?: LoopName[]) => load.progress(loops),
    stop: () => load.stop(),
    check: (records: LoadRecords[]) => load.check(records),
  },
  // The data is discarded, and a failed test may have left the node without a quorum.
  async () => {},
)
