/**
 * The code that `quorate map` and `quorate reduce` share. They run the two phases of a job as filters that follow the
 * conventions of Hadoop Streaming, so the same job runs under Hadoop, under a batch scheduler, or with `sort` between
 * them.
 *
 * Invariant: counters are written to standard error, in the format that Hadoop reads.
 */
import { spawn } from 'node:child_process'
import { tmpdir } from 'node:os'
import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import { oneLine, printable } from '../../base/printable.js'
import { ColumnFindings } from '../../mapreduce/api/column-findings.js'
import type { TaskContext } from '../../mapreduce/api/job.js'
import { lateEmitMessage } from '../../mapreduce/shuffle/stray-work.js'
import { withGuesses } from '../../mapreduce/task/failure.js'
import { TaskCounters } from '../../mapreduce/task/task-counters.js'
import { withFlags } from '../flag-names.js'
import { inputOptions } from './job-input.js'
import { LineWriter } from './standard-streams.js'

export const filterOptions = { params: "JSON that is passed to the job's functions as `params`" }

/** The environment of a job's functions in a filter: their context, output and counters. */
export class Filter {
  readonly output = new LineWriter()
  readonly context: TaskContext
  readonly #counters = new TaskCounters()
  #isFinished = false

  constructor(params: unknown) {
    // These are the environment variables that Hadoop sets.
    const { mapreduce_task_id: taskId = 'filter', mapreduce_task_attempt_id: attemptId = '' } = process.env
    this.context = {
      params,
      taskId,
      attempt: Number(/_(\d+)$/.exec(attemptId)?.[1] ?? 0) + 1,
      counter: (name) => this.#counters.counter(name),
    }
  }

  /** Every `emit` calls this. It throws once the output is complete, which ends the process with an error. */
  checkNotFinished(): void {
    if (this.#isFinished) throw new InvalidArgumentError(lateEmitMessage, 'LATE_EMIT')
  }

  /** Runs the filter, flushes its output, reports the counters, and resolves to the exit code. */
  async run(task: () => Promise<void>): Promise<number> {
    try {
      await task()
      this.#isFinished = true
      this.output.flush()
    } catch (error) {
      if (this.output.isReaderGone) return 0
      throw error
    }
    const findings = new ColumnFindings()
    for (const [name, sum] of Object.entries(this.#counters.sums()))
      if (!findings.add(name)) process.stderr.write(`reporter:counter:quorate,${printable(name)},${sum}\n`)
    if (findings.error !== undefined) throw new InvalidArgumentError(findings.error, 'TASK_FAILED')
    return 0
  }
}

export function failureAt(position: string | undefined, cause: unknown, guesses?: string): unknown {
  if (position === undefined) return cause
  return new InvalidArgumentError(`${position}: ${withGuesses(messageOf(cause), guesses)}`, 'TASK_FAILED', { cause })
}

export function warn(text: string): void {
  process.stderr.write(`quorate: ${oneLine(withFlags(text, inputOptions))}\n`)
}

/**
 * Runs a filter with a temporary directory. A filter blocks on its standard streams, so it could not run a signal
 * handler. Instead, a shell waits on a pipe from this process, and removes the directory if this process dies. The
 * shell holds the output streams open, so a pipeline ends only when the directory is gone.
 */
export async function withTemporaryDirectory(run: (directory: string) => Promise<void>): Promise<void> {
  const { RunDirectory } = await import('../../node/run-directory.js')
  const directory = new RunDirectory(tmpdir())
  const words = ['-c', 'read line; rm -rf -- "$0"', directory.path]
  // Without a shell, the next command removes the directory.
  const watchdog = spawn('/bin/sh', words, { stdio: ['pipe', 'inherit', 'inherit'], detached: true }).on(
    'error',
    () => {},
  )
  watchdog.unref()
  try {
    await directory.use(run)
  } finally {
    watchdog.kill('SIGKILL')
  }
}
