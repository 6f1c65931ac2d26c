/**
 * Mocha's spec reporter, extended with the final line that CI reads (`N passed, M failed`) and a watchdog for leaked
 * handles.
 *
 * 1. The line is printed once, at the very end. If `scripts/test.mjs` started mocha, that script prints it, because it
 *    can also report a crash.
 * 2. Mocha runs without `--exit`, because a handle that a test leaves open is a bug. If the process stays alive after
 *    the last test, the watchdog lists the open handles, counts a failure and exits. `TRACE_HANDLES=1 npm test` adds
 *    where each handle was created.
 * 3. An unhandled rejection fails the running test. Mocha 12 listens for these and drops them, which also disables
 *    Node's default of crashing the process.
 */

import { createHook } from 'node:async_hooks'
import Mocha from 'mocha'
import { backgroundWarningCode } from '../../src/base/background.js'
import { inapplicableMark } from './not-run.js'

/**
 * How long handles may stay open after the last test. It is generous for slow machines, and a healthy run never waits
 * for it.
 */
const lingerMs = 30_000

export default class CountingReporter extends Mocha.reporters.Spec {
  readonly #pending: string[] = []

  constructor(runner: Mocha.Runner, options: Mocha.MochaOptions) {
    super(runner, options)
    if (process.env['TRACE_HANDLES'] !== undefined) traceHandles()
    // This listener runs first and throws, so the rejection reaches Mocha as an uncaught exception, which Mocha counts.
    process.on('unhandledRejection', (reason) => {
      throw reason
    })
    // Background work reports a failure as a warning. A test that expects one listens for warnings itself.
    const listeners = process.listenerCount('warning') + 1
    process.on('warning', (warning: Error & { code?: string }) => {
      if (warning.code === backgroundWarningCode && process.listenerCount('warning') === listeners) throw warning
    })
    runner.on('pending', (test) => this.#pending.push(test.fullTitle()))
    runner.once('end', () => {
      // Spec prints its own epilogue on the same event, and was registered first.
      this.#report()
      // The watchdog is unreferenced, so it fires only if something else keeps the process alive.
      setTimeout(() => this.#endLingering(), lingerMs).unref()
      if (process.send === undefined) {
        process.once('exit', () => process.stdout.write(`${this.stats.passes} passed, ${this.stats.failures} failed\n`))
      }
    })
  }

  #report(): void {
    const { passes, failures } = this.stats
    const notRun = this.#pending.filter((title) => !title.includes(inapplicableMark))
    process.send?.({ passes, failures, notRun, inapplicableTests: this.#pending.length - notRun.length })
  }

  #endLingering(): void {
    console.error(`\nThese handles still keep the process alive ${lingerMs} ms after the last test:`)
    for (const line of describeLingering()) console.error(`  ${line}`)
    this.stats.failures += 1
    this.#report()
    process.exit(1)
  }
}

/** Lists the active resources and handles, with as much detail as Node.js provides. */
function describeLingering(): string[] {
  const lines = process.getActiveResourcesInfo().map((type) => `resource ${type}`)
  for (const [type, stack] of handleOrigins.values()) lines.push(`${type} created ${stack}`)
  // No public API exposes the handle objects, and a diagnostic justifies using the private one.
  const handles = (process as unknown as { _getActiveHandles?: () => unknown[] })._getActiveHandles?.() ?? []
  for (const handle of handles) {
    const { spawnargs, pid, localPort, remotePort, fd, address } = handle as Record<string, unknown>
    if (fd === 0 || fd === 1 || fd === 2) continue
    const where = typeof address === 'function' ? address.call(handle) : undefined
    lines.push(
      `handle ${(handle as object).constructor.name} ${JSON.stringify({ spawnargs, pid, localPort, remotePort, address: where })}`,
    )
  }
  return lines
}

/**
 * The type and creation stack of each live resource, by async id. It is filled only with `TRACE_HANDLES`, because
 * tracing is slow.
 */
const handleOrigins = new Map<number, [string, string]>()

function traceHandles(): void {
  createHook({
    init: (id, type) => {
      if (/PROMISE|TickObject|Microtask|Immediate|REQ/i.test(type)) return
      const frames =
        new Error().stack
          ?.split('\n')
          .filter((line) => line.includes('file://') && !line.includes('/test/support/reporter.js')) ?? []
      handleOrigins.set(id, [type, frames.slice(0, 3).join(' ').trim() || 'by Node.js itself'])
    },
    destroy: (id) => {
      handleOrigins.delete(id)
    },
  }).enable()
}
