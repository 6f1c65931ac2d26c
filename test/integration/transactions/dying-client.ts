/** A client process that writes some keys in one transaction, and kills itself right before it sends a given step. */

import { Seams } from '../../../sim/nodes/seams.js'
import { openNode } from '../../../src/index.js'
import { StepAction } from '../../../src/protocol/entries/commit-step.js'
import { TransactionRequests } from '../../../src/shard/client/transactions/requests.js'
import { tcp } from '../../../src/transport/tcp.js'

const { seeds, keys, action } = JSON.parse(process.argv[2]!) as { seeds: string[]; keys: string[]; action: number }

new Seams().replace(
  TransactionRequests,
  'step',
  (send) =>
    function (shard, step, options) {
      // A new client may first have to abort once, to learn the generation of the home.
      const isAbort = step.action === StepAction.resolve && !step.isCommitted
      if (step.action === action && !isAbort) process.kill(process.pid, 'SIGKILL')
      return send.call(this, shard, step, options)
    },
)
await using client = await openNode({ role: 'client', transport: tcp(), seeds })
await client.kv.transaction((tx) => keys.map((key) => tx.put(key, 'new')), { timeoutMs: 60_000 })
