/** The commands `queues`, `failed` and `retry`, which list a store's queues, and list and retry dead-lettered jobs. */
import { InvalidArgumentError } from '../base/errors.js'
import { printable } from '../base/printable.js'
import { storeOptions, withKv } from './client.js'
import type { Command } from './command.js'
import { integerOption, timeoutOf } from './options.js'
import { countOf, warn } from './terminal.js'

export const queues: Command = {
  usage: '--seeds <address>,…',
  summary: 'Lists the queues that have jobs, with the number of jobs in each state.',
  options: { ...storeOptions, json: 'print one line of JSON for each queue' },
  flags: ['json'],
  arguments: 0,
  examples: ['quorate queues --seeds 127.0.0.1:7001'],
  async run(_args, cliOptions, print) {
    const { listQueues } = await import('../queue/index.js')
    for (const queue of await withKv(cliOptions, (kv) => listQueues(kv, timeoutOf(cliOptions)))) {
      const { name, waiting, delayed, running, failed, oldestWaitingMs } = queue
      const age = waiting === 0 ? '' : ` (the oldest for ${Math.round(oldestWaitingMs / 1000)} s)`
      const line = `${name}: ${waiting} waiting${age}, ${delayed} delayed, ${running} running, ${failed} failed`
      await print(cliOptions['json'] ? JSON.stringify(queue) : printable(line))
    }
    return 0
  },
}

export const failed: Command = {
  usage: '<queue> --seeds <address>,…',
  summary: 'Lists the dead-lettered jobs of a queue: id, time, attempts and error, separated by tabs.',
  options: {
    ...storeOptions,
    limit: 'print at most this many jobs',
    json: 'print one line of JSON for each job, with its data and the stack of its error',
  },
  flags: ['json'],
  arguments: 1,
  examples: ['quorate failed mails --seeds 127.0.0.1:7001', 'quorate failed mails --local ./data --json --limit 10'],
  async run([name], cliOptions, print) {
    const { Queue } = await import('../queue/index.js')
    const options = { state: 'failed', limit: integerOption(cliOptions, 'limit'), ...timeoutOf(cliOptions) } as const
    await withKv(cliOptions, async (kv) => {
      for await (const job of new Queue(kv, name!).list(options)) {
        const { id, failedMs = 0, attempts, error = '' } = job
        const cells = [id, new Date(failedMs).toJSON(), `${attempts}`, error]
        await print(cliOptions['json'] ? JSON.stringify(job) : cells.map(printable).join('\t'))
      }
    })
    return 0
  },
}

export const retry: Command = {
  usage: '<queue> <id>… --seeds <address>,…',
  summary: 'Moves dead-lettered jobs back into their queue, and resets their attempts.',
  options: { ...storeOptions, all: 'instead of ids: retry every dead-lettered job of the queue' },
  flags: ['all'],
  arguments: 1,
  more: true,
  examples: ['quorate retry mails welcome-bob --seeds 127.0.0.1:7001', 'quorate retry mails --all --local ./data'],
  async run([name, ...ids], cliOptions, print) {
    const isAll = cliOptions['all'] !== undefined
    if (isAll === ids.length > 0) throw new InvalidArgumentError('Expected either the ids of jobs or --all')
    const { Queue } = await import('../queue/index.js')
    const options = timeoutOf(cliOptions)
    const named = [...new Set(ids)].map((id) => ({ id }))
    let count = 0
    await withKv(cliOptions, async (kv) => {
      const queue = new Queue(kv, name!)
      // A job that fails again keeps its key, so the scan has passed it.
      for await (const { id } of isAll ? queue.failed(options) : named) {
        if (await queue.retry(id, options)) count++
        else if (!isAll) warn('retry', `The queue "${name}" has no dead-lettered job "${id}"`)
      }
    })
    if (isAll && count === 0) warn('retry', `No queue named "${name}" has dead-lettered jobs: see quorate queues`)
    await print(`${countOf(count, 'job')} retried`)
    return count < named.length ? 1 : 0
  },
}
