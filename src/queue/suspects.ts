/**
 * Suspects are jobs that were interrupted repeatedly, so that they may be what crashes their processes. They take turns,
 * which keeps one of them from using up the crashes of the others. A crash ends the jobs of every queue, so all workers
 * of a process share the turns.
 *
 * Invariants:
 * 1. Only suspects wait here. Other jobs run beside them.
 * 2. A final attempt, whose interruption would dead-letter its job, never runs beside another suspect.
 * 3. Any other attempt delays the next one by at most `maxTurnMs`, because it may run for hours, or wait for that job.
 */
import type { Runtime } from '../base/runtime.js'

/** A job becomes a suspect when this many attempts in a row were interrupted. */
export const suspectCrashes = 2
const maxTurnMs = 30_000

interface Turn {
  readonly isFinal: boolean
  readonly start: () => void
}

const byRuntime = new WeakMap<Runtime, Suspects>()

/** Each simulated process has its own runtime, and real workers share the system's. */
export function suspectsOf(runtime: Runtime): Suspects {
  if (!byRuntime.has(runtime)) byRuntime.set(runtime, new Suspects(runtime))
  return byRuntime.get(runtime)!
}

export class Suspects {
  readonly #runtime: Runtime
  readonly #waiting = new Set<Turn>()
  readonly #running = new Set<Turn>()
  /** The running attempt that the others wait for. */
  #current: Turn | null = null

  constructor(runtime: Runtime) {
    this.#runtime = runtime
  }

  /** Waits for a turn, and resolves to an idempotent function that ends it. The signal only cancels the wait. */
  takeTurn(isFinal: boolean, signal: AbortSignal): Promise<() => void> {
    return new Promise((resolve, reject) => {
      signal.throwIfAborted()
      const onAbort = () => {
        this.#waiting.delete(turn)
        reject(signal.reason)
      }
      const start = () => {
        signal.removeEventListener('abort', onAbort)
        const cancel = isFinal ? undefined : this.#runtime.schedule(maxTurnMs, () => this.#startAfter(turn))
        resolve(() => {
          cancel?.()
          this.#running.delete(turn)
          this.#startAfter(turn)
        })
      }
      const turn = { isFinal, start }
      signal.addEventListener('abort', onAbort)
      this.#waiting.add(turn)
      this.#startAfter(null)
    })
  }

  #startAfter(previous: Turn | null): void {
    if (this.#current !== null && this.#current !== previous) return
    this.#current = null
    for (const turn of this.#waiting) {
      if (turn.isFinal && this.#running.size > 0) continue
      this.#waiting.delete(turn)
      this.#running.add(turn)
      this.#current = turn
      return turn.start()
    }
  }
}
