/**
 * The state of `quorate run --resume`. The run keeps its store in a directory that the user names, so that the same
 * command can continue the job after the process has ended for any reason.
 *
 * Invariants:
 * 1. A run is resumed only by the same command, in the same working directory, with an unchanged job module. The
 *    modules of the built-in jobs may change, so that a run can be resumed after an upgrade.
 * 2. All state is in one subdirectory of the user's directory, which is removed when the job succeeds or fails.
 * 3. Nothing else is removed, except for the user's directory if it is then empty and not the working directory.
 */

import { createHash } from 'node:crypto'
import { writeFileSync } from 'node:fs'
import { readdir, readFile, rm, rmdir } from 'node:fs/promises'
import { dirname, resolve } from 'node:path'
import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import { withSentence } from '../../base/message-text.js'
import { enclosingPaths, isWorkingDirectory, realPathOf } from '../../base/owned-paths.js'
import { forOwnJobs } from '../../base/urls.js'
import type { KV } from '../../kv/kv.js'
import { builtInJobs } from '../../mapreduce/api/built-in-jobs.js'
import type { JobOptions } from '../../mapreduce/index.js'
import type { JobSpec } from '../../mapreduce/protocol/record-messages.js'

const stateEntries = ['job', 'store', 'quorate-jobs']

export class ResumedRun {
  readonly directory: string
  /** The job id of the previous run, if there was one. */
  readonly jobId: string | undefined
  readonly #digest: string
  /** Whether the state is known to belong to this command. Otherwise it is neither used nor removed. */
  #isVerified: boolean

  private constructor(directory: string, digest: string, jobId: string | undefined, isVerified: boolean) {
    this.#isVerified = isVerified
    this.directory = directory
    this.#digest = digest
    this.jobId = jobId
  }

  /**
   * `command` is everything that the result depends on. Throws `InvalidArgumentError` if the directory belongs to
   * another run, or if its removal would affect the working directory or one of `paths`, the job's input and output.
   */
  static async find(parent: string, module: URL, command: unknown, paths: readonly string[]): Promise<ResumedRun> {
    // The leading underscore excludes this directory from the input, in case it lies among the input files.
    const directory = resolve(parent, '_quorate-run')
    const real = realPathOf(directory)
    const foreign =
      [process.cwd(), ...paths].find((path) => [...enclosingPaths(path)].includes(real)) ??
      (await readdir(directory).catch(() => [])).find((name) => !stateEntries.includes(name) && !name.startsWith('.'))
    if (foreign !== undefined)
      throw new InvalidArgumentError(
        `--resume removes ${directory} when the job ends, but ${JSON.stringify(foreign)} is in it: name another directory`,
      )
    const hash = createHash('sha256').update(JSON.stringify([process.cwd(), command], withBigints))
    const isBuiltIn = Object.values(builtInJobs).some(({ href }) => href === module.href)
    const digest = hash.update(isBuiltIn ? '' : await readFile(module)).digest('hex')
    const saved = await readFile(resolve(directory, 'job'), 'utf8').catch(() => '')
    const [, jobId, savedDigest = digest, version] = /^(\w{32}) (\w{64})( 2)?$/.exec(saved) ?? []
    // In version 1 of this file, the digest also covers the module of a built-in job, so it cannot be compared.
    if (savedDigest !== digest && !(isBuiltIn && version === undefined)) throw anotherCommand(directory)
    return new ResumedRun(directory, digest, jobId, savedDigest === digest)
  }

  /** Throws before a job continues that would fail, and so lose its progress, because it cannot reach S3. */
  async checkStorage(options: JobOptions, signal: AbortSignal): Promise<void> {
    if (this.jobId === undefined) return
    const [{ checkJob }, { probeFiles }, { specOf, urlsOf }] = await Promise.all([
      import('../../mapreduce/api/job-options.js'),
      import('../../mapreduce/record/job-reach.js'),
      import('../../mapreduce/record/job-spec.js'),
    ])
    const spec = specOf(checkJob(options))
    if (urlsOf(spec).length === 0) return
    await probeFiles(spec, forOwnJobs(), signal).catch((cause) => {
      signal.throwIfAborted()
      throw new InvalidArgumentError(
        withSentence(messageOf(cause), `The progress in ${this.directory} is kept`),
        'INPUT_UNREADABLE',
        { cause },
      )
    })
  }

  /** Compares the command with the job's record in the store, unless the digest has shown that they are the same. */
  async verify(kv: KV, options: JobOptions): Promise<void> {
    if (this.#isVerified) return
    const [{ checkJob }, { specMessage }, { recordKey }, { specOf }] = await Promise.all([
      import('../../mapreduce/api/job-options.js'),
      import('../../mapreduce/protocol/record-messages.js'),
      import('../../mapreduce/record/job-record.js'),
      import('../../mapreduce/record/job-spec.js'),
    ])
    const recorded = await kv.get(recordKey(this.jobId!, 'options'))
    const current = specMessage.decode(specMessage.encode(specOf(checkJob(options))))
    if (recorded === undefined || commandOf(specMessage.decode(recorded.value)) !== commandOf(current))
      throw anotherCommand(this.directory)
    this.#isVerified = true
    this.recordJobId(this.jobId!)
  }

  /**
   * Records the job id. Call it in the tick that starts the job, so that the store never has a job whose id is
   * unrecorded.
   */
  recordJobId(jobId: string): void {
    writeFileSync(resolve(this.directory, 'job'), `${jobId} ${this.#digest} 2`, { flush: true })
  }

  async remove(): Promise<void> {
    if (!this.#isVerified) return
    for (const name of stateEntries)
      await rm(resolve(this.directory, name), { recursive: true, force: true, maxRetries: 5 })
    for (const path of [this.directory, dirname(this.directory)])
      if (!isWorkingDirectory(path)) await rmdir(path).catch(() => {})
  }
}

/** `count-by` may have chosen its JSON variant, which gives the same result. */
function commandOf({ job, params, reducers, input, output, skipBadRecords, cwd }: JobSpec): string {
  return JSON.stringify([job.replace(/-json$/, ''), [...params], reducers, input, output, skipBadRecords, cwd])
}

function anotherCommand(directory: string): InvalidArgumentError {
  return new InvalidArgumentError(
    `${directory} holds the state of another command, or the job's module has changed: remove it to start again`,
  )
}

const withBigints = (_key: string, value: unknown): unknown =>
  typeof value === 'bigint' ? { bigint: `${value}` } : value
