/** A local store or a member for bench/archive.ts, which also reports its event loop delay and its peak memory. */
import { readFileSync } from 'node:fs'
import { monitorEventLoopDelay } from 'node:perf_hooks'
import { type BootstrapOptions, openLocal, openNode, verifyBackup } from 'quorate'
import { tcp } from 'quorate/transport/tcp'
import { childArgument, serve } from '../scripts/child.js'
import { type CellOptions, measure, type Operations, preload } from './load.js'

export interface ArchiveProcessArgument {
  readonly location: string
  readonly archive: { readonly to: string } | undefined
  readonly member: { readonly id: string; readonly listen: string; readonly bootstrap: BootstrapOptions } | undefined
}

/** The maximums since the previous report. */
export interface Peaks {
  readonly delayMs: number
  readonly ageMs: number
  readonly mebibytes: number
}

const { member, ...options } = childArgument<ArchiveProcessArgument>()
const store = member
  ? await openNode({
      ...options,
      id: member.id,
      bootstrap: member.bootstrap,
      transport: tcp({ listen: member.listen }),
    })
  : await openLocal(options)
const operations: Operations = {
  put: (key, value) => store.kv.put(key, value, { timeoutMs: 60_000 }),
  get: async (key) => (await store.kv.get(key))?.value,
}
// `status()` would block this thread while the engine is busy.
const status = async () => (await store.monitor.status()).archive

const delays = monitorEventLoopDelay({ resolution: 2 })
delays.enable()
let peaks = { ageMs: 0, mebibytes: 0 }
const sampling = setInterval(async () => {
  const ageMs = (await status())?.ageMs ?? 0
  const mebibytes = Number(/RssAnon:\s+(\d+)/.exec(readFileSync('/proc/self/status', 'latin1'))![1]) / 1024
  peaks = { ageMs: Math.max(peaks.ageMs, ageMs), mebibytes: Math.max(peaks.mebibytes, mebibytes) }
}, 250)

serve(
  {
    status,
    preload: (keys: number) => preload(operations, keys),
    measure: (cell: CellOptions) => measure(operations, cell),
    verify: (from: string) => verifyBackup(from),
    restore: (from: string) => ('cluster' in store ? store.cluster : store).restore(from),
    peaks(): Peaks {
      const result = { ...peaks, delayMs: delays.max / 1e6 }
      peaks = { ageMs: 0, mebibytes: 0 }
      delays.reset()
      return result
    },
  },
  () => {
    clearInterval(sampling)
    return store.close()
  },
)
