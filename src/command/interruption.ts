/**
 * Ends a command early without leaving files behind: after a signal, a closed output or an uncaught error.
 *
 * Invariants:
 * 1. Signals are caught only while there is something to clean up. At any other time they end the process at once.
 * 2. Further signals do not interrupt the cleanup, because `npx` delivers Ctrl-C twice. The cleanup has a time limit.
 */
import { constants } from 'node:os'
import { keepProcessAlive, systemRuntime } from '../base/runtime.js'
import { sharedController, whenAborted } from '../base/signals.js'

const cleanupTimeoutMs = 15_000

/** Selects the signals that this platform has. SIGPROF is left to V8 while its profiler runs. */
export function availableSignals(...names: NodeJS.Signals[]): NodeJS.Signals[] {
  const isProfiling = process.execArgv.some((flag) => /^--(cpu-)?prof$/.test(flag))
  return names.filter((name) => name in constants.signals && !(name === 'SIGPROF' && isProfiling))
}

/**
 * The catchable signals that end a Node.js process. Those that report a fault of the process itself (SIGSEGV, SIGBUS,
 * SIGFPE, SIGILL and SIGTRAP) are left out, because returning from their handler repeats the fault.
 */
export const terminatingSignals = availableSignals(
  ...(['SIGHUP', 'SIGINT', 'SIGQUIT', 'SIGTERM', 'SIGBREAK', 'SIGUSR2', 'SIGABRT', 'SIGALRM'] as const),
  ...(['SIGVTALRM', 'SIGPROF', 'SIGXCPU', 'SIGIO', 'SIGPWR', 'SIGSTKFLT', 'SIGSYS'] as const),
)

/** The exit code with which a shell reports death by a signal. */
export const exitCodeOf = (signal: NodeJS.Signals): number => 128 + constants.signals[signal]

/** Ends the process without a message: by `signal` if there is one, and otherwise with `exitCode`. */
export class Stopped extends Error {
  readonly exitCode: number
  readonly signal: NodeJS.Signals | undefined

  constructor(message: string, exitCode: number, signal?: NodeJS.Signals) {
    super(message)
    this.exitCode = exitCode
    this.signal = signal
  }
}

/** The reader of standard output, such as `head`, wants no more. */
export class OutputClosed extends Stopped {}

const running = new Set<AbortController>()

/** Aborts the running `interruptible` task, which then rejects with `reason`. Returns false if there is none. */
export function interrupt(reason: unknown): boolean {
  for (const controller of running) controller.abort(reason)
  return running.size > 0
}

/**
 * Runs a task that must clean up when its signal aborts. After a terminating signal it rejects with `Stopped`, and
 * `ending` says whether the process then dies by that signal or exits with the corresponding code.
 */
export async function interruptible<Result>(
  ending: 'signal' | 'code',
  task: (signal: AbortSignal) => Promise<Result>,
): Promise<Result> {
  const controller = sharedController()
  const { signal } = controller
  const onSignal = (name: NodeJS.Signals) =>
    controller.abort(new Stopped(`Interrupted by ${name}`, exitCodeOf(name), ending === 'signal' ? name : undefined))
  const cleanups: (() => void)[] = []
  const overdue = new Promise<never>((_resolve, reject) =>
    whenAborted(signal, () => cleanups.push(keepProcessAlive(), systemRuntime.schedule(cleanupTimeoutMs, reject))),
  )
  running.add(controller)
  for (const name of terminatingSignals) process.on(name, onSignal)
  try {
    return await Promise.race([task(signal), overdue]).finally(() => signal.throwIfAborted())
  } finally {
    running.delete(controller)
    for (const name of terminatingSignals) process.off(name, onSignal)
    for (const cleanup of cleanups) cleanup()
  }
}
