/**
 * `quorate lock`: runs a program while it holds a lock.
 *
 * Invariants:
 * 1. A program whose lease has run out is ended before the next one has the lock: its time to end is the lock delay.
 * 2. Signals that end a process go to the program; while there is none, they end the wait.
 */
import { constants } from 'node:os'
import { InvalidArgumentError, QuorateError } from '../base/errors.js'
import { pause } from '../base/pacer.js'
import { keepProcessAlive, systemRuntime } from '../base/runtime.js'
import type { Locks } from '../lock/index.js'
import { checkPlace, openClient, seedsOption } from './client.js'
import type { Command } from './command.js'
import { graceMs, LockedProgram } from './locked-program.js'
import { countOf } from './options.js'

const signals = ['SIGHUP', 'SIGINT', 'SIGQUIT', 'SIGTERM'] as const
/** With the lock delay, as long as the lease of other locks. */
const defaultTtlMs = 10_000
const folderPollMs = 200

interface Store {
  readonly locks: Locks
  close(): Promise<unknown>
}

export const lock: Command = {
  usage: '<name> --seeds <address>,… -- <program> …',
  summary: 'Runs a program while it holds a lock, and ends as it does. QUORATE_LOCK_TOKEN is the fencing token.',
  options: {
    seeds: seedsOption,
    local: 'or the folder of a store without replication; only one program runs there at a time, whatever its lock',
    wait: 'gives up after so many seconds (exit code 1)',
    try: 'gives up at once when somebody has the lock',
    'ttl-ms': 'the lease, default 10000: when this dies, the next one waits for that and five seconds',
  },
  flags: ['try'],
  arguments: 2,
  more: true,
  examples: ['quorate lock report --seeds 127.0.0.1:7001 --wait 60 -- ./write-report.sh --all'],
  async run([name, program, ...words], given) {
    const { seeds, local, wait, try: isTry } = given
    checkPlace(given)
    const ttlMs = countOf(given, 'ttl-ms') ?? defaultTtlMs
    if (wait !== undefined && !/^[0-9]{1,7}(\.[0-9]+)?$/.test(wait))
      throw new InvalidArgumentError(`--wait is a number of seconds, not ${wait}`)
    const waitMs = isTry ? 0 : wait === undefined ? undefined : Number(wait) * 1000
    const endMs = systemRuntime.nowMs() + (waitMs ?? Number.POSITIVE_INFINITY)
    const stop = new AbortController()
    let child: LockedProgram | null = null
    let exitCode = 0
    const pass = (signal: NodeJS.Signals) => {
      exitCode = 128 + constants.signals[signal]
      if (child === null) stop.abort(new Error(`ended by ${signal}`))
      else child.pass(signal)
    }
    for (const signal of signals) process.on(signal, pass)
    let store: Store | null = null
    try {
      const locks = { session: { lockDelayMs: graceMs } }
      store = local === undefined ? await openClient(seeds!, { locks }) : await openFolder(local, endMs, stop.signal)
      const options = { ttlMs, signal: stop.signal, label: label(program!) }
      // A free lock is taken, however much of the time has gone into connecting.
      const handle =
        (waitMs ? await store.locks.tryAcquire(name!, options) : null) ??
        (await store.locks.acquire(name!, {
          ...options,
          timeoutMs: Math.max(Math.ceil(endMs - systemRuntime.nowMs()), 0),
        }))
      try {
        const env = { ...process.env, QUORATE_LOCK_NAME: name, QUORATE_LOCK_TOKEN: `${handle.token}` }
        child = new LockedProgram(program!, words, env)
        exitCode = await child.exitCode(handle.signal)
      } finally {
        const { lost } = await handle.release()
        // biome-ignore lint/correctness/noUnsafeFinally: what the program did without the lock is not to look well
        if (lost !== undefined) throw lost
      }
      return exitCode
    } catch (error) {
      if (stop.signal.aborted) return exitCode
      throw error
    } finally {
      for (const signal of signals) process.off(signal, pass)
      await store?.close()
    }
  },
}

/** What others see: the end of the program's path. */
const label = (program: string) => program.slice(-30)

/** A folder has one owner: whoever has it has all its locks. */
async function openFolder(location: string, endMs: number, signal: AbortSignal): Promise<Store> {
  const { openLocal } = await import('../node/local.js')
  for (;;) {
    signal.throwIfAborted()
    try {
      return await openLocal({ location })
    } catch (error) {
      const isTaken = error instanceof QuorateError && error.code === 'FOLDER_IN_USE'
      if (!isTaken || systemRuntime.nowMs() >= endMs) throw error
    }
    await pause(systemRuntime, folderPollMs, signal).finally(keepProcessAlive())
  }
}
