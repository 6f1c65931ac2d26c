/**
 * `quorate lock` runs a program while holding a lock.
 *
 * Invariants:
 * 1. A program whose lease has expired is terminated before the next waiter gets the lock. The lock delay is its grace
 *    period.
 * 2. Signals are forwarded to the program. Before it has started, a terminating signal cancels the wait, and the others
 *    are ignored.
 */
import { InvalidArgumentError } from '../base/errors.js'
import { systemRuntime } from '../base/runtime.js'
import { unlessAborted } from '../base/signals.js'
import type { Locks } from '../lock/index.js'
import type { LocalOptions } from '../node/options.js'
import { checkStoreOptions, clusterOptions, openClient, openLocalDirectory } from './client.js'
import type { Command } from './command.js'
import { exitCodeOf, Stopped, terminatingSignals } from './interruption.js'
import { forwardedSignals, graceMs, LockedProgram } from './locked-program.js'
import { keyPrefixOption } from './locks.js'
import { integerOption } from './options.js'

/** Together with the lock delay, this equals the default TTL of other locks. */
const defaultTtlMs = 10_000

interface Store {
  readonly locks: Locks
  close(): Promise<unknown>
}

export const lock: Command = {
  usage: '<name> --seeds <address>,… -- <program> …',
  options: {
    ...clusterOptions,
    local: 'instead of --seeds: the directory of a local store; it runs one program at a time, whatever the lock name',
    wait: 'give up after this many seconds (exit code 1)',
    try: 'give up immediately if the lock is taken',
    'ttl-ms':
      'the TTL of the lease (default: 10000); if this process dies, the lock is free after this time plus five seconds',
    'key-prefix': keyPrefixOption,
  },
  flags: ['try'],
  arguments: 2,
  more: true,
  examples: ['quorate lock report --seeds 127.0.0.1:7001 --wait 60 -- ./write-report.sh --all'],
  async run([name, program, ...programArgs], cliOptions) {
    const { local, wait, try: isTry, 'key-prefix': prefix } = cliOptions
    checkStoreOptions(cliOptions)
    const ttlMs = integerOption(cliOptions, 'ttl-ms') ?? defaultTtlMs
    if (wait !== undefined && !/^[0-9]{1,7}(\.[0-9]+)?$/.test(wait))
      throw new InvalidArgumentError(`Expected --wait to be a number of seconds, got "${wait}"`)
    const waitMs = isTry ? 0 : wait === undefined ? undefined : Number(wait) * 1000
    const deadlineMs = systemRuntime.nowMs() + (waitMs ?? Number.POSITIVE_INFINITY)
    const stop = new AbortController()
    let child: LockedProgram | null = null
    const forwardSignal = (signal: NodeJS.Signals) => {
      if (child !== null) child.forwardSignal(signal)
      else if (terminatingSignals.includes(signal))
        stop.abort(new Stopped(`Interrupted by ${signal}`, exitCodeOf(signal)))
    }
    for (const signal of forwardedSignals) process.on(signal, forwardSignal)
    let store: Store | null = null
    try {
      const locks = prefix === undefined ? {} : { prefix }
      store =
        local === undefined
          ? await unlessAborted(
              openClient(cliOptions, { locks: { ...locks, session: { lockDelayMs: graceMs } } }),
              stop.signal,
            )
          : await openWhenFree({ location: local, locks }, deadlineMs, stop.signal)
      const options = { ttlMs, signal: stop.signal, label: label(program!) }
      // Try first, so that a free lock is acquired even if connecting used up the waiting time.
      const handle =
        (waitMs ? await store.locks.tryAcquire(name!, options) : null) ??
        (await store.locks.acquire(name!, {
          ...options,
          timeoutMs: Math.max(Math.ceil(deadlineMs - systemRuntime.nowMs()), 0),
        }))
      try {
        stop.signal.throwIfAborted()
        const env = { ...process.env, QUORATE_LOCK_NAME: name, QUORATE_LOCK_TOKEN: `${handle.token}` }
        child = new LockedProgram(program!, programArgs, env)
        return await child.exitCode(handle.signal)
      } finally {
        const { lost } = await handle.release()
        // biome-ignore lint/correctness/noUnsafeFinally: a program that ran without the lock must not appear to succeed
        if (lost !== undefined) throw lost
      }
    } catch (error) {
      stop.signal.throwIfAborted()
      throw error
    } finally {
      await store?.close()
      for (const signal of forwardedSignals) process.off(signal, forwardSignal)
    }
  },
}

/** The label that others see when they inspect the lock: the end of the program's path. */
const label = (program: string) => program.slice(-30)

/** Waits until the directory is free, and opens it. A directory has one owner, who in effect holds all of its locks. */
async function openWhenFree(options: LocalOptions, deadlineMs: number, signal: AbortSignal): Promise<Store> {
  const { whenFree } = await import('../node/when-free.js')
  signal.throwIfAborted()
  return whenFree({ directoryTimeoutMs: deadlineMs - systemRuntime.nowMs(), signal }, () => openLocalDirectory(options))
}
