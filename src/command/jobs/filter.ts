/**
 * What `quorate map` and `quorate reduce` have in common: the two halves of a job as filters, by the rules of Hadoop
 * Streaming. So the same job runs under Hadoop, under a batch scheduler, or with `sort` between them.
 *
 * Invariant: counters go to standard error, as Hadoop takes them.
 */
import { tmpdir } from 'node:os'
import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import type { TaskContext } from '../../mapreduce/api/job.js'
import { lateEmit } from '../../mapreduce/shuffle/stray-work.js'
import { LineWriter } from './standard-streams.js'

export const filterOptions = { params: 'JSON that the functions of the job get' }

/** What surrounds a call of the job's functions. */
export class Filter {
  readonly output = new LineWriter()
  readonly context: TaskContext
  readonly #counters = new Map<string, number>()
  #isOver = false

  constructor(params: unknown) {
    // Hadoop's names for both.
    const { mapreduce_task_id: taskId = 'filter', mapreduce_task_attempt_id: attemptId = '' } = process.env
    this.context = {
      params,
      taskId,
      attempt: Number(/_(\d+)$/.exec(attemptId)?.[1] ?? 0) + 1,
      counter: (name) => ({
        add: (amount) => void this.#counters.set(name, (this.#counters.get(name) ?? 0) + amount),
      }),
    }
  }

  /** For each `emit`: once the output is written, it ends the process with an error. */
  refuseLate(): void {
    if (this.#isOver) throw new InvalidArgumentError(lateEmit, 'LATE_EMIT')
  }

  /** Resolves to the exit code. */
  async run(act: () => Promise<void>): Promise<number> {
    try {
      await act()
      this.#isOver = true
      this.output.flush()
    } catch (error) {
      if (this.output.isUnread) return 0
      throw error
    }
    for (const [name, sum] of this.#counters) process.stderr.write(`reporter:counter:quorate,${name},${sum}\n`)
    return 0
  }
}

export function failureAt(place: string | undefined, cause: unknown): unknown {
  if (place === undefined) return cause
  return new InvalidArgumentError(`${place}: ${messageOf(cause)}`, 'TASK_FAILED', { cause })
}

export function warn(text: string): void {
  process.stderr.write(`quorate: ${text}\n`)
}

export async function withTemporaryFolder(run: (folder: string) => Promise<void>): Promise<void> {
  const { withRunFolder } = await import('../../node/run-directory.js')
  await withRunFolder(tmpdir(), run)
}
