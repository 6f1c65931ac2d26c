/**
 * `quorate run --resume`: a run whose store lies in a folder of the user's, so that the same command goes on with its
 * job after the process has ended, however that came about.
 *
 * Invariants:
 * 1. Only the same command goes on, in the same working folder, with the same file of the job.
 * 2. All lies in a folder of its own within the user's, which goes when the job has succeeded or failed.
 */
import { createHash } from 'node:crypto'
import { writeFileSync } from 'node:fs'
import { readFile, rm, rmdir } from 'node:fs/promises'
import { dirname, resolve } from 'node:path'
import { InvalidArgumentError } from '../../base/errors.js'

export class ResumedRun {
  readonly folder: string
  /** Of the run before, if there was one. */
  readonly jobId: string | undefined
  readonly #digest: string

  private constructor(folder: string, digest: string, jobId: string | undefined) {
    this.folder = folder
    this.#digest = digest
    this.jobId = jobId
  }

  /** `command`: all that the result depends on. @throws InvalidArgumentError when the folder has another run */
  static async find(parent: string, module: URL, command: unknown): Promise<ResumedRun> {
    // Left out of inputs by its name, should it lie among them.
    const folder = resolve(parent, '_quorate-run')
    const hash = createHash('sha256').update(JSON.stringify([process.cwd(), command]))
    const digest = hash.update(await readFile(module)).digest('hex')
    const note = await readFile(resolve(folder, 'job'), 'utf8').catch(() => '')
    const [, jobId, earlier = digest] = /^(\w{32}) (\w{64})$/.exec(note) ?? []
    if (earlier !== digest)
      throw new InvalidArgumentError(
        `${folder} has the work of another command, or the job's file has changed: remove it to begin anew`,
      )
    return new ResumedRun(folder, digest, jobId)
  }

  /** In the turn that starts the job, so that none is in the store of which nobody knows. */
  begin(jobId: string): void {
    writeFileSync(resolve(this.folder, 'job'), `${jobId} ${this.#digest}`, { flush: true })
  }

  async remove(): Promise<void> {
    await rm(this.folder, { recursive: true, force: true, maxRetries: 5 })
    await rmdir(dirname(this.folder)).catch(() => {})
  }
}
