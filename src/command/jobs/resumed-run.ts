/**
 * The state of `quorate run --resume`. The run keeps its store in a directory that the user names, so that the same
 * command can continue the job after the process has ended for any reason.
 *
 * Invariants:
 * 1. A run is resumed only by the same command, in the same working directory, with an unchanged job module.
 * 2. All state is in one subdirectory of the user's directory, which is removed when the job succeeds or fails.
 */
import { createHash } from 'node:crypto'
import { writeFileSync } from 'node:fs'
import { readFile, rm, rmdir } from 'node:fs/promises'
import { dirname, resolve } from 'node:path'
import { InvalidArgumentError } from '../../base/errors.js'

export class ResumedRun {
  readonly directory: string
  /** The job id of the previous run, if there was one. */
  readonly jobId: string | undefined
  readonly #digest: string

  private constructor(directory: string, digest: string, jobId: string | undefined) {
    this.directory = directory
    this.#digest = digest
    this.jobId = jobId
  }

  /**
   * `command` is everything that the result depends on. Throws `InvalidArgumentError` if the directory belongs to
   * another run.
   */
  static async find(parent: string, module: URL, command: unknown): Promise<ResumedRun> {
    // The leading underscore excludes this directory from the input, in case it lies among the input files.
    const directory = resolve(parent, '_quorate-run')
    const hash = createHash('sha256').update(JSON.stringify([process.cwd(), command]))
    const digest = hash.update(await readFile(module)).digest('hex')
    const saved = await readFile(resolve(directory, 'job'), 'utf8').catch(() => '')
    const [, jobId, savedDigest = digest] = /^(\w{32}) (\w{64})$/.exec(saved) ?? []
    if (savedDigest !== digest)
      throw new InvalidArgumentError(
        `${directory} holds the state of another command, or the job's module has changed: remove it to start again`,
      )
    return new ResumedRun(directory, digest, jobId)
  }

  /**
   * Records the job id. Call it in the tick that starts the job, so that the store never has a job whose id is
   * unrecorded.
   */
  recordJobId(jobId: string): void {
    writeFileSync(resolve(this.directory, 'job'), `${jobId} ${this.#digest}`, { flush: true })
  }

  async remove(): Promise<void> {
    await rm(this.directory, { recursive: true, force: true, maxRetries: 5 })
    await rmdir(dirname(this.directory)).catch(() => {})
  }
}
