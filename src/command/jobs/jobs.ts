/** `quorate jobs` lists the MapReduce jobs of a cluster, and follows or cancels one of them. */
import { InvalidArgumentError, QuorateError } from '../../base/errors.js'
import { printable } from '../../base/printable.js'
import type { JobHandle, JobSummary } from '../../mapreduce/index.js'
import type { Node } from '../../node/node.js'
import { clusterOptions, withClient } from '../client.js'
import type { Command } from '../command.js'
import { timeoutOf } from '../options.js'
import { ProgressLine } from './progress.js'
import { describeResult } from './run.js'

export const jobs: Command = {
  usage: '[--follow <id> | --cancel <id>] --seeds <address>,…',
  options: {
    ...clusterOptions,
    follow: 'show the progress of the job with this id until it ends; Ctrl-C leaves it running',
    cancel: 'cancel the job with this id',
    json: 'print one line of JSON for each job',
    'timeout-ms': 'give up connecting or listing after this many milliseconds',
  },
  flags: ['json'],
  arguments: 0,
  examples: ['quorate jobs --seeds 127.0.0.1:7001', 'quorate jobs --cancel daily-totals --seeds 127.0.0.1:7001'],
  async run(_args, cliOptions, print) {
    const { follow, cancel, json } = cliOptions
    if (follow !== undefined && cancel !== undefined)
      throw new InvalidArgumentError('Expected either --follow or --cancel, but not both')
    return withClient(cliOptions, async (node) => {
      const lineOf = (job: JobSummary) => (json ? JSON.stringify(job) : describeJob(job))
      if (follow !== undefined) return followJob(node.job(follow), json !== undefined)
      const listed = await node.jobs(timeoutOf(cliOptions))
      if (cancel !== undefined) return lineOf(await cancelJob(node, cancel, listed))
      for (const job of listed) await print(lineOf(job))
      return 0
    })
  },
}

/** Cancels a running job, and resolves to how it ended. It may still succeed before the cancellation reaches it. */
async function cancelJob(node: Node, jobId: string, listed: readonly JobSummary[]): Promise<JobSummary> {
  const running = listed.find((each) => each.jobId === jobId && each.progress !== undefined)
  if (running === undefined) throw new QuorateError('UNKNOWN_JOB', `No job with the id ${jobId} is running`, false)
  const handle = node.job(jobId)
  await handle.cancel(new Error('Cancelled with `quorate jobs`'))
  try {
    await handle.result()
    return { jobId, job: running.job, state: 'succeeded' }
  } catch (error) {
    if ((error as QuorateError).code !== 'JOB_CANCELLED') throw error
    return { jobId, job: running.job, state: 'cancelled' }
  }
}

async function followJob(job: JobHandle, asJson: boolean): Promise<string> {
  const { jobId } = job
  try {
    const { output: _output, ...result } = await new ProgressLine(process.stderr).follow(job)
    return asJson ? JSON.stringify(result) : describeResult(result, printable(jobId))
  } catch (error) {
    // The job has succeeded, but only its caller has the result.
    if ((error as QuorateError).code !== 'RESULT_TOO_LARGE') throw error
    return asJson ? JSON.stringify({ jobId }) : `${printable(jobId)}: succeeded`
  }
}

function describeJob({ jobId, job = '', state, coordinator, progress, error }: JobSummary): string {
  const step = progress && `${progress.phase} ${progress.done}/${progress.total}`
  const cells = [jobId, job, state, step ?? error?.message, coordinator]
  return cells.flatMap((cell) => (cell === undefined ? [] : printable(cell))).join('\t')
}
