/**
 * Samples the CPU time and memory of a process and all of its descendants from /proc, so it needs Linux. A parent's own
 * accounting is not enough: it omits the children that the parent did not wait for, and never adds up their memory.
 */
import { readdirSync, readFileSync } from 'node:fs'

export interface TreeUsage {
  /** The CPU time of each process when it was last seen, which is at most one interval short. */
  readonly cpuSeconds: number
  /** The largest sum of resident memory. Mapped files, such as the program itself, are shared and count once. */
  readonly peakBytes: number
}

const intervalMs = 50
const ticksPerSecond = 100

/** Starts sampling, and returns a function that stops it. */
export function watchTree(root: number): () => TreeUsage {
  const ticks = new Map<number, number>()
  let peakBytes = 0
  const timer = setInterval(() => {
    let privateBytes = 0
    let fileBytes = 0
    for (const pid of treeOf(root)) {
      const stat = read(`/proc/${pid}/stat`)
      // The fields are counted after the program's name, which may contain spaces.
      const [user, system] = stat.slice(stat.lastIndexOf(')')).split(' ').slice(12, 14)
      if (system !== undefined) ticks.set(pid, Number(user) + Number(system))
      const status = read(`/proc/${pid}/status`)
      const bytesOf = (field: string) => 1024 * Number(new RegExp(`^${field}:\\s*(\\d+)`, 'm').exec(status)?.[1] ?? 0)
      privateBytes += bytesOf('RssAnon')
      fileBytes = Math.max(fileBytes, bytesOf('RssFile'))
    }
    peakBytes = Math.max(peakBytes, privateBytes + fileBytes)
  }, intervalMs)
  return () => {
    clearInterval(timer)
    return { cpuSeconds: [...ticks.values()].reduce((sum, each) => sum + each, 0) / ticksPerSecond, peakBytes }
  }
}

function treeOf(pid: number): number[] {
  const children = unlessGone(() => readdirSync(`/proc/${pid}/task`), []).flatMap(
    (thread) => read(`/proc/${pid}/task/${thread}/children`).match(/\d+/g) ?? [],
  )
  return [pid, ...children.flatMap((child) => treeOf(Number(child)))]
}

function read(path: string): string {
  return unlessGone(() => readFileSync(path, 'latin1'), '')
}

/** A process or thread can exit at any moment. */
function unlessGone<Result>(operation: () => Result, fallback: Result): Result {
  try {
    return operation()
  } catch {
    return fallback
  }
}
