/** The program of a member of JobCluster. It loads the bundle, which starts several times faster than `dist/src`. */
import { openNode } from 'quorate'
import { tcp } from 'quorate/transport/tcp'
import { quickTimers } from '../../support/timers.js'
import { jobs } from './jobs.js'
import { optionsOf, type SentJob } from './sent-job.js'

export interface MemberOptions {
  readonly id: string
  readonly location: string
  readonly listen: string
  readonly nodes: readonly { readonly id: string; readonly address: string }[]
  readonly workers: number
  readonly thread?: boolean
}

const { listen, nodes, ...options } = JSON.parse(process.argv[2]!) as MemberOptions
// The parent has exited, so this process is no longer needed.
process.on('disconnect', () => process.exit())
const node = await openNode({
  ...options,
  transport: tcp({ listen }),
  jobs,
  tuning: quickTimers,
  bootstrap: { nodes, groups: 2, replicas: Math.min(nodes.length, 3) },
})
await node.ready()
process.on('message', (job: SentJob) => {
  process.send!(node.mapReduce(optionsOf(job)).jobId)
})
process.send!('ready')
