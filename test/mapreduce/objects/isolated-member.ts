/** A member that starts a word count for each message, and responds with the job's id. */
import { fromFiles, openNode, toFolder } from 'quorate'
import { tcp } from 'quorate/transport/tcp'

const { listen, ...options } = JSON.parse(process.argv[2]!)
process.on('disconnect', () => process.exit())
const node = await openNode({ ...options, transport: tcp({ listen }), workers: 1 })
await node.ready()
process.on('message', ([from, to]: [string, string]) => {
  process.send!(
    node.mapReduce({ job: 'word-count', input: fromFiles(from), output: toFolder(to), splitBytes: 200_000 }).jobId,
  )
})
process.send!('ready')
