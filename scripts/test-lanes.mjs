/**
 * Decides when the next test file starts. Some files mostly wait and others start many processes, so a fixed number of
 * files would either leave the processor idle or overload it until tests miss their deadlines.
 *
 * Invariant: within one call, files that run at the same time have different lane numbers, which select their ports.
 */
import { cpus } from 'node:os'
import { setTimeout as sleep } from 'node:timers/promises'

const sampleMs = 1000
const minSpareFraction = 0.25

/**
 * Half of the time at a low priority counts as spare. The simulations that use it have no real deadlines, but they get
 * about a fifth of the time even on an overloaded processor.
 */
function processorTimes() {
  let spare = 0
  let total = 0
  for (const { times } of cpus()) {
    spare += times.idle + times.nice / 2
    total += times.idle + times.nice + times.user + times.sys + times.irq
  }
  return { spare, total }
}

/** Observes the processor for a moment, and returns whether it has room for another file. */
async function hasSpareCapacity() {
  const before = processorTimes()
  await sleep(sampleMs, undefined, { ref: false })
  const after = processorTimes()
  return after.spare - before.spare > minSpareFraction * (after.total - before.total)
}

/**
 * Runs the files in order: always `min` at a time, and up to `max` while the processor has spare capacity.
 * @template File
 * @param {File[]} files
 * @param {{ min: number, max: number }} lanes
 * @param {(file: File, lane: number) => Promise<void>} run
 */
export async function runInLanes(files, { min, max }, run) {
  /** @type {Map<number, Promise<void>>} */
  const running = new Map()
  for (const file of files) {
    while (running.size >= min) {
      const isSpare = await Promise.race([...running.values(), hasSpareCapacity()])
      if (isSpare && running.size < max) break
    }
    let lane = 0
    while (running.has(lane)) lane++
    const ended = run(file, lane).finally(() => running.delete(lane))
    running.set(lane, ended)
  }
  await Promise.all(running.values())
}
