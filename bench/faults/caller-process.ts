/**
 * The application on one host of the fault benchmark. It embeds a quorate node or calls etcd, and records its puts.
 * Times come from the wall clock, which all hosts and etcd's log share.
 */
import { randomBytes } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'
import { childArgument, notify, serve } from '../../scripts/child.js'
import { type HostNodeOptions, openHostNode } from '../../test/support/network/host-node.js'
import { EtcdWriter, type EtcdWriterOptions } from './etcd-writer.js'
import type { Call } from './report.js'

export interface Writes {
  readonly valueBytes: number
  readonly callers: number
  /** If set, a caller starts a put at this interval. Otherwise it starts one when its last has ended. */
  readonly intervalMs?: number
}

const options = childArgument<HostNodeOptions | null>()
const node = options === null ? null : await openHostNode(options)
node?.on('status', ({ group, role, term }) => {
  if (group === 1 && role === 'leader') notify({ leader: node.id, term, atMs: Date.now() })
})

let etcd: EtcdWriter | undefined
let calls: Promise<Call>[] = []
let loops: Promise<void>[] = []
let isRunning = false

async function put(value: Uint8Array): Promise<Call> {
  const startMs = Date.now()
  const isOk = await (node?.kv ?? etcd!).put(`${process.pid}/${calls.length % 1000}`, value).then(
    () => true,
    () => false,
  )
  return { startMs, endMs: Date.now(), isOk }
}

async function write({ valueBytes, intervalMs }: Writes): Promise<void> {
  while (isRunning) {
    const call = put(randomBytes(valueBytes))
    calls.push(call)
    await (intervalMs === undefined ? call : sleep(intervalMs))
  }
}

serve(
  {
    pid: () => process.pid,
    connect: (options: EtcdWriterOptions) => {
      etcd?.close()
      etcd = new EtcdWriter(options)
    },
    put: () => put(randomBytes(1)),
    start: (writes: Writes) => {
      isRunning = true
      calls = []
      loops = Array.from({ length: writes.callers }, () => write(writes))
    },
    stop: async () => {
      isRunning = false
      await Promise.all(loops)
      return Promise.all(calls)
    },
  },
  // The data is discarded, so a graceful close would only wait for peers that are exiting too.
  async () => {},
)
