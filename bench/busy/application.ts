/**
 * The application that hosts a node in `npm run bench -- --busy`. It blocks its event loop or occupies Node's thread
 * pool on request, and measures its own event loop delay.
 *
 * Invariant: its work uses no processor time, so the results show waiting and not a shortage of cores.
 */
import { execFileSync } from 'node:child_process'
import { closeSync, open, openSync, rmSync } from 'node:fs'
import { type ELDHistogram, monitorEventLoopDelay } from 'node:perf_hooks'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import type { Handlers } from '../../scripts/child.js'

export type Work =
  /** Blocks the event loop once in every `blockMs + pauseMs`, at a random offset, so processes do not run in step. */
  | { readonly kind: 'block'; readonly blockMs: number; readonly pauseMs: number }
  /** Keeps `calls` calls in the thread pool, as password hashing does. */
  | { readonly kind: 'pool'; readonly calls: number; readonly callMs: number }

/** The intervals of a 1 ms timer, so an event loop without any delay has about 1 ms. */
export interface LoopDelay {
  readonly p99Ms: number
  readonly maxMs: number
}

async function blockEventLoop(blockMs: number, pauseMs: number, signal: AbortSignal): Promise<void> {
  const cell = new Int32Array(new SharedArrayBuffer(4))
  for (let remainingMs = 0; ;) {
    const offsetMs = pauseMs * Math.random()
    await sleep(remainingMs + offsetMs, undefined, { signal }).catch(() => {})
    remainingMs = pauseMs - offsetMs
    if (signal.aborted) return
    Atomics.wait(cell, 0, 0, blockMs)
  }
}

/** Opening a named pipe for reading occupies a thread of the pool until a writer opens the pipe too. */
async function occupyPoolThread(pipe: string, callMs: number, signal: AbortSignal): Promise<void> {
  execFileSync('mkfifo', [pipe])
  while (!signal.aborted) {
    const ends = await Promise.all([promisify(open)(pipe, 'r'), sleep(callMs).then(() => openSync(pipe, 'r+'))])
    for (const descriptor of ends) closeSync(descriptor)
  }
  rmSync(pipe)
}

/** Returns the application's commands. Its named pipes get paths that start with `pathPrefix`. */
export function applicationHandlers(pathPrefix: string): Handlers {
  let delay: ELDHistogram
  let stopping = new AbortController()
  let working: Promise<unknown> | undefined
  return {
    'work-start': (work: Work) => {
      stopping = new AbortController()
      const { signal } = stopping
      working =
        work.kind === 'block'
          ? blockEventLoop(work.blockMs, work.pauseMs, signal)
          : Promise.all(
              Array.from({ length: work.calls }, (_, call) =>
                occupyPoolThread(`${pathPrefix}-pipe-${call}`, work.callMs, signal),
              ),
            )
    },
    'work-stop': async () => {
      stopping.abort()
      await working
    },
    'delay-start': () => {
      delay = monitorEventLoopDelay({ resolution: 1 })
      delay.enable()
    },
    'delay-stop': (): LoopDelay => {
      delay.disable()
      return { p99Ms: delay.percentile(99) / 1e6, maxMs: delay.max / 1e6 }
    },
  }
}
