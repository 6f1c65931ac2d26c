/** Measures the CPU time and the network traffic of nodes that run in this process. */
import { readdirSync, readFileSync } from 'node:fs'
import type { MemoryNetwork } from 'quorate/transport/memory'
import { reportNode } from './versions.js'

const rounds = 3

/** The CPU time of this process and of its task processes, both running and ended. It needs Linux. */
export function cpuSecondsWithChildren(): number {
  const times = readdirSync('/proc').flatMap((pid) => {
    try {
      // After the name come the parent's id, and later the times of the process and of its ended children, in 10 ms.
      const fields = readFileSync(`/proc/${pid}/stat`, 'utf8').split(') ').at(-1)!.split(' ')
      return [pid, fields[1]].includes(String(process.pid)) ? fields.slice(11, 15) : []
    } catch {
      // The entry is not a process, or the process has just ended.
      return []
    }
  })
  return times.reduce((sum, time) => sum + Number(time), 0) / 100
}

/** Runs the variants in turn, and prints the median round of each. */
export async function compareCosts(variants: ReadonlyMap<string, () => Promise<unknown>>, network: MemoryNetwork) {
  reportNode()
  const costs: { variant: string; cpuSeconds: number; megabytes: number }[] = []
  for (let round = 0; round < rounds; round++) {
    for (const [variant, act] of variants) {
      const before = { cpuSeconds: cpuSecondsWithChildren(), sentBytes: network.counters.sentBytes }
      await act()
      costs.push({
        variant,
        cpuSeconds: cpuSecondsWithChildren() - before.cpuSeconds,
        megabytes: (network.counters.sentBytes - before.sentBytes) / 1e6,
      })
    }
  }
  for (const variant of variants.keys()) {
    const own = costs
      .filter((cost) => cost.variant === variant)
      .sort((left, right) => left.cpuSeconds - right.cpuSeconds)
    const { cpuSeconds, megabytes } = own[rounds >> 1]!
    console.log(`${variant}: ${cpuSeconds.toFixed(1)} s of CPU, ${megabytes.toFixed(1)} MB between nodes`)
  }
}
