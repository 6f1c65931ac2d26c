/** The commands `queues`, `pause` and `resume`, which concern whole queues and job groups. */
import { printable } from '../base/printable.js'
import type { QueueSummary, ScheduleInfo } from '../queue/index.js'
import { storeOptions, withKv } from './client.js'
import type { Command } from './command.js'
import { checkPresence, type NamedQueue, withQueue } from './named-queue.js'
import { timeoutOf } from './options.js'
import { warn } from './terminal.js'

export const queues: Command = {
  usage: '[<queue>] --seeds <address>,…',
  options: { ...storeOptions, json: 'print one line of JSON for each queue' },
  flags: ['json'],
  arguments: 0,
  more: 1,
  examples: ['quorate queues --seeds 127.0.0.1:7001', 'quorate queues mails --local ./data'],
  async run([name], cliOptions, print) {
    const { json } = cliOptions
    if (name !== undefined) {
      const details = await withQueue(name, cliOptions, readDetails)
      return json ? JSON.stringify(details) : detailLines(details).map(printable).join('\n')
    }
    const { listQueues } = await import('../queue/index.js')
    for (const summary of await withKv(cliOptions, (kv) => listQueues(kv, timeoutOf(cliOptions))))
      await print(json ? JSON.stringify(summary) : printable(summaryLine(summary)))
    return 0
  },
}

async function readDetails(named: NamedQueue) {
  const { queue, wait } = named
  await checkPresence(named)
  const [counts, settings, schedules, groups] = await Promise.all([
    queue.counts(wait),
    queue.configuration(wait),
    queue.schedules(wait),
    named.overrides(),
  ])
  return { name: queue.name, ...counts, paused: settings.paused === true, settings, groups, schedules }
}

function summaryLine(summary: QueueSummary): string {
  const { name, paused, delayed, failed } = summary
  const withAge = (state: 'waiting' | 'running', ageMs: number) =>
    `${summary[state]} ${state}${summary[state] === 0 ? '' : ` (the oldest for ${Math.round(ageMs / 1000)} s)`}`
  const [waiting, running] = [withAge('waiting', summary.oldestWaitingMs), withAge('running', summary.oldestRunningMs)]
  return `${name}: ${paused ? 'paused, ' : ''}${waiting}, ${delayed} delayed, ${running}, ${failed} failed`
}

function detailLines(details: Awaited<ReturnType<typeof readDetails>>): string[] {
  const { settings, groups, schedules } = details
  return [
    summaryLine(details),
    `  settings: ${JSON.stringify(settings)}`,
    ...groups.map((group) => `  settings of the group ${group.name}: ${JSON.stringify(group.settings)}`),
    ...schedules.map(scheduleLine),
  ]
}

function scheduleLine({ id, cron, timezone, nextMs, missed, group }: ScheduleInfo): string {
  const rest = `missed: ${missed}${group === undefined ? '' : `, group: ${group}`}`
  return `  schedule ${id}: ${cron} in ${timezone}, next at ${new Date(nextMs).toJSON()}, ${rest}`
}

export const pause = pauseCommand('pause')
export const resume = pauseCommand('resume')

function pauseCommand(verb: 'pause' | 'resume'): Command {
  const isPause = verb === 'pause'
  return {
    usage: '<queue> --seeds <address>,…',
    options: { ...storeOptions, group: `${verb} only this job group` },
    arguments: 1,
    examples: [
      `quorate ${verb} mails --seeds 127.0.0.1:7001`,
      `quorate ${verb} mails --group example.org --local ./data`,
    ],
    run: ([name], cliOptions) =>
      withQueue(name!, cliOptions, async ({ queue, wait, absence }) => {
        const { group } = cliOptions
        const scope = { ...wait, ...(group !== undefined && { group }) }
        const subject = `The ${group === undefined ? '' : `group "${group}" of the `}queue "${name}"`
        // An idle queue or group may be paused too, so a name that may be misspelled causes only a warning.
        const doubt = async () => {
          if (!isPause) return (await queue.configuration(scope)).paused ? undefined : `${subject} was not paused`
          if (group === undefined) return absence()
          return (await queue.page({ ...scope, limit: 1 })).jobs.length === 0 ? `${subject} has no jobs` : undefined
        }
        const warning = await doubt()
        await queue.configure({ ...scope, paused: isPause || null })
        if (warning !== undefined) warn(verb, warning)
        if (!isPause && group !== undefined && (await queue.configuration(wait)).paused)
          warn(verb, `The whole queue "${name}" is still paused`)
        return printable(`${subject} is ${isPause ? 'paused' : 'not paused'}`)
      }),
  }
}
