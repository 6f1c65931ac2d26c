/** Shows a job's progress and remaining time on one line of a terminal. It writes nothing if there is no terminal. */
import type { WriteStream } from 'node:tty'
import type { JobHandle, JobOutput, JobResult } from '../../mapreduce/index.js'

const minUpdateIntervalMs = 200
const eraseLine = '\r\u001b[K'

interface Step {
  readonly phase: string
  readonly done: number
  readonly total: number
  readonly elapsedMs: number
  readonly remainingMs?: number | undefined
}

export class ProgressLine {
  readonly #terminal: Pick<WriteStream, 'write' | 'isTTY'>
  #phase = ''
  /** The job's elapsed time when the line was last updated. */
  #shownMs = Number.NEGATIVE_INFINITY

  constructor(terminal: Pick<WriteStream, 'write' | 'isTTY'>) {
    this.#terminal = terminal
  }

  /** Shows the progress until the job ends, and settles with the job's result. */
  async follow<Output extends JobOutput>(job: JobHandle<Output>): Promise<JobResult<Output>> {
    if (this.#terminal.isTTY) {
      for await (const event of job) if (event.type === 'progress') this.show(event)
      this.erase()
    }
    return job.result()
  }

  erase(): void {
    if (this.#terminal.isTTY) this.#terminal.write(eraseLine)
  }

  show({ phase, done, total, elapsedMs, remainingMs = 0 }: Step): void {
    if (!this.#terminal.isTTY) return
    const isNew = phase !== this.#phase
    this.#phase = phase
    if (!isNew && elapsedMs < this.#shownMs + minUpdateIntervalMs) return
    this.#shownMs = elapsedMs
    const remaining = remainingMs > 0 ? `, ${describeTime(remainingMs)} left` : ''
    this.#terminal.write(`${eraseLine}${phase}: ${done} of ${total}${remaining}`)
  }
}

function describeTime(timeMs: number): string {
  const seconds = Math.ceil(timeMs / 1000)
  if (seconds < 60) return `${seconds} s`
  return `${Math.floor(seconds / 60)}:${`${seconds % 60}`.padStart(2, '0')} min`
}
