/**
 * The watchdog of a task process is a thread, so it keeps running while a job spins or blocks. It has three duties:
 *
 * 1. It kills the process, and the programs that the job has started, when the node's end of the lifeline closes. The
 *    operating system closes it however the node ends, even if that was before this process had started.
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
const { Socket } = require('node:net')
const { workerData: bytes } = require('node:worker_threads')
const numbers = new Float64Array(bytes.buffer)
const kill = () => process.kill(process.platform === 'win32' ? process.pid : -process.pid, 'SIGKILL')
const send = () => { try { writeSync(${descriptors.positions}, bytes) } catch { kill() } }
new Socket({ fd: ${descriptors.lifeline}, writable: false }).on('error', kill).on('close', kill).resume()
let lastMoves = 0
let sentMoves = 0
setInterval(() => {
  const moves = numbers[${slots.moves}]
  if (moves !== lastMoves) numbers[${slots.credit}] ||= 1
  else if (moves !== sentMoves) {
    numbers[${slots.credit}] = Math.max(numbers[${slots.credit}], ${usualCredit})
    send()
    sentMoves = moves
  }
  lastMoves = moves
  if (process.memoryUsage.rss() <= (numbers[${slots.maxResidentBytes}] || Infinity)) return
  numbers[${slots.isTooLarge}] = 1
  send()
  kill()
}, ${intervalMs})
`

/** Starts the watchdog. If it fails, its error is an uncaught exception of the process. */
export function startWatchdog(state: ProcessState): void {
  new Worker(program, { eval: true, workerData: state.bytes, execArgv: [], env: {} }).unref()
}
