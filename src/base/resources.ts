/**
 * Finds how many processors and how much memory this process may use. It reads the control groups of Linux itself,
 * because a limit may be set on an enclosing group, such as a slice of systemd.
 */
import { readFileSync } from 'node:fs'
import { availableParallelism, totalmem } from 'node:os'

export interface Resources {
  readonly processors: number
  readonly memoryBytes: number
}

/** The resources of the machine, or the limits of the container or service where those are lower. */
export function availableResources(): Resources {
  const { processors, memoryBytes } = controlGroupLimits()
  return {
    processors: Math.max(1, Math.floor(lowest([processors, availableParallelism()]))),
    memoryBytes: lowest([memoryBytes, machineMemoryBytes(), process.constrainedMemory()]),
  }
}

/** Deno tells it only with a permission, which opening a store must not require. */
function machineMemoryBytes(): number {
  try {
    return totalmem()
  } catch {
    return 2 ** 30
  }
}

/** The lowest limits of this process's groups and their ancestors, in cgroups v1 and v2. Infinity means no limit. */
export function controlGroupLimits(root = ''): Resources {
  const processors: number[] = []
  const bytes: number[] = []
  for (const [, controllers, path] of read(`${root}/proc/self/cgroup`).matchAll(/^\d+:([^:]*):(.*)$/gm)) {
    if (!/^$|\b(?:cpu|memory)\b/.test(controllers!)) continue
    // A container may see the host's path of its group, which it has mounted at the top.
    let directory = `${root}/sys/fs/cgroup/${controllers}`
    const setting = (name: string) => read(directory + name)
    for (const name of path!.split('/')) {
      directory += `${name}/`
      const [quota, period] = setting('cpu.max').split(' ')
      processors.push(Number(quota || setting('cpu.cfs_quota_us')) / Number(period ?? setting('cpu.cfs_period_us')))
      bytes.push(...['memory.max', 'memory.high', 'memory.limit_in_bytes'].map(setting).map(Number))
    }
  }
  return { processors: lowest(processors), memoryBytes: lowest(bytes) }
}

/** Ignores the values that stand for no limit: 0, -1 and anything that is not a number. */
const lowest = (limits: number[]): number => Math.min(...limits.filter((limit) => limit > 0))

function read(path: string): string {
  try {
    return readFileSync(path, 'utf8')
  } catch {
    return ''
  }
}
