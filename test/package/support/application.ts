/** An application that uses the engine thread, the log thread and a task process, and prints what it has observed. */
import { fromItems, openNode, toArray } from 'quorate'
import { tcp } from 'quorate/transport/tcp'

const node = await openNode({
  location: 'data',
  transport: tcp({ listen: '127.0.0.1:0' }),
  bootstrap: true,
  workers: 1,
})
await node.kv.put('key', 'value', { timeoutMs: 60_000 })
const job = node.mapReduce({ job: 'word-count', input: fromItems(['a a']), output: toArray(), reducers: 1 })
const { output } = await job.result()
await node.close()
console.log(`RESULT ${JSON.stringify({ thread: node.status().thread, pairs: output.pairs })}`)
