/** The commands `queue`, `failed` and `retry`, which list, show and retry the jobs of one queue. */
import { InvalidArgumentError } from '../base/errors.js'
import { printable } from '../base/printable.js'
import type { JobInfo, JobState } from '../queue/index.js'
import { storeOptions } from './client.js'
import type { Command } from './command.js'
import { checkPresence, type NamedQueue, withQueue } from './named-queue.js'
import { integerOption } from './options.js'
import { countOf, warn } from './terminal.js'

const listOptions = {
  state: 'list only the jobs that are waiting, delayed, running, failed or completed',
  group: 'list only the jobs of this job group',
  limit: 'the number of jobs on a page, up to 1000 (default: 100)',
  cursor: 'continue with the page that the previous one has named',
}

export const queue: Command = {
  usage: '<queue> [<id>] --seeds <address>,…',
  options: { ...storeOptions, ...listOptions, json: 'print the job, or the page with `jobs` and `next`, as JSON' },
  flags: ['json'],
  arguments: 1,
  more: 1,
  examples: [
    'quorate queue mails --state running --seeds 127.0.0.1:7001',
    'quorate queue mails --group example.org --limit 10 --local ./data',
    'quorate queue mails welcome-bob --json --local ./data',
  ],
  async run([name, id], cliOptions, print) {
    const { state, group, cursor, json } = cliOptions
    if (id !== undefined) {
      const flag = Object.keys(listOptions).find((each) => cliOptions[each] !== undefined)
      if (flag !== undefined)
        throw new InvalidArgumentError(`Expected either the id "${id}" or --${flag}, but not both`)
      const job = await withQueue(name!, cliOptions, (named) => findJob(named, id))
      return json ? JSON.stringify(job) : fieldLines(job).map(printable).join('\n')
    }
    const selection = {
      state: state as JobState | undefined,
      ...(group !== undefined && { group }),
      cursor,
      limit: integerOption(cliOptions, 'limit', 1),
    }
    const page = await withQueue(name!, cliOptions, async (named) => {
      const found = await named.queue.page({ ...named.wait, ...selection })
      if (found.jobs.length === 0) await checkPresence(named)
      return found
    })
    if (json) return JSON.stringify(page)
    for (const job of page.jobs) await print(jobLine(job, job.state))
    if (page.next !== undefined) warn('queue', `For the next page, repeat the command with --cursor ${page.next}`)
    return 0
  },
}

async function findJob(named: NamedQueue, id: string): Promise<JobInfo> {
  const job = await named.queue.get(id, named.wait)
  if (job !== undefined) return job
  await checkPresence(named)
  throw new Error(
    `The queue "${named.queue.name}" has no job "${id}". A completed job exists only while its result is kept, and the id of a job of a group is GROUP{}ID`,
  )
}

const timeOf = (ms: number | undefined) => (ms === undefined ? '' : new Date(ms).toJSON())

/** `afterId` are further cells. */
function jobLine({ id, startedMs, failedMs, dueMs, attempts, worker, error }: JobInfo, ...afterId: string[]): string {
  const cells = [id, ...afterId, timeOf(startedMs ?? failedMs ?? dueMs), `${attempts}`, worker ?? error ?? '']
  return cells.map(printable).join('\t')
}

function fieldLines(job: JobInfo): string[] {
  const { id, state, group, attempts, priority, worker, error, errorDetails, occurrence } = job
  const fields = {
    id,
    state,
    group,
    attempts,
    priority,
    schedule: occurrence && `${occurrence.schedule} at ${timeOf(occurrence.atMs)}`,
    due: timeOf(job.dueMs),
    started: timeOf(job.startedMs),
    worker,
    failed: timeOf(job.failedMs),
    data: JSON.stringify(job.data),
    result: JSON.stringify(job.result),
    error,
  }
  const lines = Object.entries(fields).flatMap(([name, value = '']) => (value === '' ? [] : [`${name}: ${value}`]))
  // The indentation keeps a line of an error from passing for a field.
  return [...lines, ...(errorDetails?.split('\n').map((line) => `  ${line}`) ?? [])]
}

export const failed: Command = {
  usage: '<queue> --seeds <address>,…',
  options: {
    ...storeOptions,
    limit: 'print at most this many jobs',
    json: 'print one line of JSON for each job, with its data and the stack of its error',
  },
  flags: ['json'],
  arguments: 1,
  examples: ['quorate failed mails --seeds 127.0.0.1:7001', 'quorate failed mails --local ./data --json --limit 10'],
  async run([name], cliOptions, print) {
    const limit = integerOption(cliOptions, 'limit')
    await withQueue(name!, cliOptions, async ({ queue, wait }) => {
      for await (const job of queue.list({ ...wait, state: 'failed', limit }))
        await print(cliOptions['json'] ? JSON.stringify(job) : jobLine(job))
    })
    return 0
  },
}

export const retry: Command = {
  usage: '<queue> <id>… --seeds <address>,…',
  options: {
    ...storeOptions,
    all: 'instead of ids: retry every dead-lettered job of the queue, in the order in which they failed',
    interrupt: 'also accept the ids of running jobs, which are stopped and run again',
  },
  flags: ['all', 'interrupt'],
  arguments: 1,
  more: true,
  examples: [
    'quorate retry mails welcome-bob --seeds 127.0.0.1:7001',
    'quorate retry mails welcome-bob --interrupt --seeds 127.0.0.1:7001',
    'quorate retry mails --all --local ./data',
  ],
  async run([name, ...ids], cliOptions, print) {
    const [isAll, interrupt] = [cliOptions['all'] !== undefined, cliOptions['interrupt'] !== undefined]
    if (isAll && ids.length > 0)
      throw new InvalidArgumentError(`Unexpected argument "${ids[0]}": pass either the ids of jobs or --all`)
    if (!isAll && ids.length === 0)
      throw new InvalidArgumentError('The argument <id> is missing: pass either the ids of jobs or --all')
    if (isAll && interrupt) throw new InvalidArgumentError('Expected the ids of jobs with --interrupt, and not --all')
    const given = [...new Set(ids)]
    let count = 0
    await withQueue(name!, cliOptions, async (named) => {
      for (const id of isAll ? await idsByFailure(named) : given) {
        if (await named.queue.retry(id, { ...named.wait, interrupt })) count++
        else if (!isAll)
          warn(
            'retry',
            `The queue "${name}" has no dead-lettered ${interrupt ? 'or running ' : ''}job "${id}"${interrupt ? '' : ': pass --interrupt for a running one'}`,
          )
      }
    })
    if (isAll && count === 0) warn('retry', `No queue named "${name}" has dead-lettered jobs: see quorate queues`)
    await print(`${countOf(count, 'job')} retried`)
    return count < given.length ? 1 : 0
  },
}

/** Dead letters are stored by id, but a job group runs them in the order in which they are retried. */
async function idsByFailure({ queue, wait }: NamedQueue): Promise<string[]> {
  const letters = await Array.fromAsync(queue.failed(wait), ({ id, failedMs }) => ({ id, failedMs }))
  return letters.sort((one, other) => one.failedMs - other.failedMs).map(({ id }) => id)
}
