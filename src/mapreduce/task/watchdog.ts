/**
 * The watchdog of a task process is a thread, so it keeps running while a job spins or blocks. It has three duties:
 *
 * 1. It kills the process, and the programs that the job has started, when the node is gone: the process has another
 *    parent, or nobody reads its pipes because the node was in a thread that has ended.
 * 2. It kills the process when its resident memory exceeds the limit. The heap limit of V8 does not cover buffers.
 * 3. It keeps the node's copy of the position recent, and makes it exact when one record takes long (process-state.ts).
 */
import { Worker } from 'node:worker_threads'
import { descriptors } from './channel.js'
import { type ProcessState, slots, usualCredit } from './process-state.js'

const intervalMs = 25

/** This is source text because a thread that loads no module starts faster, and needs none of the job's loaders. */
const program = `
const { writeSync } = require('node:fs')
const { bytes, parentPid } = require('node:worker_threads').workerData
const numbers = new Float64Array(bytes.buffer)
const kill = () => process.kill(process.platform === 'win32' ? process.pid : -process.pid, 'SIGKILL')
const send = (descriptor, data) => {
  try {
    return writeSync(descriptor, data)
  } catch (error) {
    if (error.code === 'EPIPE') kill()
  }
}
let lastMoves = 0
let stalledTicks = 0
setInterval(() => {
  if (process.ppid !== parentPid) kill()
  const moves = numbers[${slots.moves}]
  stalledTicks = moves === lastMoves ? stalledTicks + 1 : 0
  lastMoves = moves
  numbers[${slots.credit}] = Math.max(numbers[${slots.credit}], stalledTicks === 0 ? 1 : ${usualCredit})
  if (stalledTicks % ${1000 / intervalMs} === 1) send(${descriptors.positions}, bytes)
  if (process.memoryUsage.rss() <= (numbers[${slots.maxResidentBytes}] || Infinity)) return
  numbers[${slots.isTooLarge}] = 1
  // Under Deno, a thread can write only to the standard streams.
  send(${descriptors.positions}, bytes) ?? send(2, 'FATAL ERROR: out of memory')
  kill()
}, ${intervalMs})
`

/** Starts the watchdog. If it fails, its error is an uncaught exception of the process. */
export function startWatchdog({ bytes }: ProcessState, parentPid: number): void {
  new Worker(program, { eval: true, workerData: { bytes, parentPid }, execArgv: [], env: {} }).unref()
}
