/** Opens the queue that a command names, and tells whether the store knows that name. */
import type { WaitOptions } from '../kv/kv.js'
import { tagOfString } from '../protocol/keys/sharding.js'
import type { Queue } from '../queue/index.js'
import { QueueRecords } from '../queue/records.js'
import { withKv } from './client.js'
import { type CliOptions, timeoutOf } from './options.js'

export interface NamedQueue {
  readonly queue: Queue
  /** The options for each call. */
  readonly wait: WaitOptions
  /** Resolves to a message if the queue has no keys. An idle queue and a misspelled name look alike. */
  absence(): Promise<string | undefined>
  /** Resolves to the job groups that have settings of their own. */
  overrides(): Promise<{ name: string; settings: unknown }[]>
}

export async function withQueue<Result>(
  name: string,
  cliOptions: CliOptions,
  run: (named: NamedQueue) => Promise<Result>,
): Promise<Result> {
  const { Queue } = await import('../queue/index.js')
  const wait = timeoutOf(cliOptions)
  return withKv(cliOptions, async (kv) => {
    const absence = async () =>
      (await kv.count({ ...wait, prefix: new QueueRecords(kv, name).prefix, limit: 1 })) === 0
        ? `No queue named "${name}" has jobs, settings or schedules: see quorate queues`
        : undefined
    const overrides = () => {
      const { json, groupedPrefix } = new QueueRecords(kv, name)
      const entries = json.scan({ ...wait, prefix: `${groupedPrefix}limits/` })
      return Array.fromAsync(entries, ({ key, value }) => ({ name: tagOfString(key)!, settings: value }))
    }
    return run({ queue: new Queue(kv, name), wait, absence, overrides })
  })
}

/** Throws if the queue has no keys. */
export async function checkPresence({ absence }: NamedQueue): Promise<void> {
  const message = await absence()
  if (message !== undefined) throw new Error(message)
}
