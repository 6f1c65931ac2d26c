/** The commands with which a load process adds empty jobs to a queue and completes them. */
import { createRequire } from 'node:module'
import type { AddOptions, Queue as QueueClass } from 'quorate/queue'
import type { Store } from '../../src/index.js'

/** What the benchmark needs of a queue library. Each call of the function opens the queue with that name. */
export type OpenQueue = (name: string) => {
  /** Only quorate's queues take options. */
  add(data: number, options?: AddOptions): Promise<unknown>
  work(run: () => void, concurrency: number): { close(): Promise<void> }
  close(): Promise<void>
}

export function quorateQueues(kv: Store, Queue: typeof QueueClass): OpenQueue {
  return (name) => {
    const queue = new Queue<number>(kv, name)
    return {
      add: (data, options) => queue.add(data, options),
      work: (run, concurrency) => queue.work(run, { concurrency }),
      close: async () => {},
    }
  }
}

/** BullMQ is not a dependency, so `NODE_PATH` must point to it. Like quorate, it keeps no completed jobs here. */
export function bullQueues(address: string): OpenQueue {
  const [host, port] = address.split(':')
  const connection = { host, port: Number(port) }
  return (name) => {
    const bull = createRequire(import.meta.url)('bullmq')
    const queue = new bull.Queue(name, { connection, defaultJobOptions: { removeOnComplete: true } })
    return {
      add: (data) => queue.add('job', data),
      work: (run, concurrency) => new bull.Worker(name, async () => run(), { connection, concurrency }),
      close: () => queue.close(),
    }
  }
}

/** The options of the job with a number, for each kind of job. */
const jobKinds = {
  plain: () => undefined,
  delayed: (job: number) => ({ delayMs: 86_400_000, priority: (job % 10_000) - 5000 }),
  'with an id': (job: number) => ({ id: `job-${job}`, keepResultMs: 0 }),
  'in 100 groups': (job: number) => ({ group: `tenant-${job % 100}` }),
  'a group each': (job: number) => ({ group: `tenant-${job}` }),
} satisfies Record<string, (job: number) => AddOptions | undefined>

export type JobKind = keyof typeof jobKinds

export function queueHandlers(open: OpenQueue) {
  let queue: ReturnType<OpenQueue>
  let worker: { close(): Promise<void> } | undefined
  let started = 0
  return {
    'queue-open': (name: string) => {
      queue = open(name)
      started = 0
    },
    'queue-add': async ({ jobs, callers, kind = 'plain' }: { jobs: number; callers: number; kind?: JobKind }) => {
      let next = 0
      const add = async () => {
        while (next < jobs) await queue.add(next, jobKinds[kind](next++))
      }
      await Promise.all(Array.from({ length: callers }, add))
    },
    'queue-work': (concurrency: number) => {
      worker = queue.work(() => void started++, concurrency)
    },
    'queue-started': () => started,
    /** It waits until the outcomes of the last jobs are recorded. */
    'queue-close': async () => {
      await worker?.close()
      await queue.close()
      return started
    },
  }
}
