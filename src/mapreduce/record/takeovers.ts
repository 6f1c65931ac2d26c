/**
 * Takeovers monitors the coordinators of the jobs that this node knows of, and takes over a job whose coordinator has
 * fallen silent.
 *
 * Invariants:
 * 1. The store is neither read nor written while the coordinators keep sending heartbeats.
 * 2. A job is taken over only after its claim has expired, by exactly one node, and only by a node that can run it.
 */
import type { Runtime } from '../../base/runtime.js'
import { sharedController } from '../../base/signals.js'
import type { KV } from '../../engine/kv/kv.js'
import { type OrphanedJob, readRecord, recordedJobs } from './job-record.js'

export interface TakeoversOptions {
  readonly kv: KV
  readonly runtime: Runtime
  /** A coordinator that has been silent for this long may be gone. */
  readonly silenceMs: number
  /** Tries to take the job over. Resolves to true to stop monitoring the job, and to false to check it again later. */
  readonly takeOver: (jobId: string, job: OrphanedJob, earlierNode: string) => Promise<boolean>
}

interface Heard {
  readonly nodeId: string
  lastMs: number
  isLookedAt: boolean
}

const maxJobs = 1000

export class Takeovers {
  readonly #options: TakeoversOptions
  readonly #heard = new Map<string, Heard>()
  #cancel: (() => void) | undefined
  #cancelSearch: (() => void) | undefined
  #isClosed = false
  readonly #closing = sharedController()

  constructor(options: TakeoversOptions) {
    this.#options = options
  }

  /** Records a message from a job's coordinator. `nodeId` is empty if the coordinator is unknown. */
  heard(jobId: string, nodeId: string): void {
    if (this.#isClosed) return
    const nowMs = this.#options.runtime.nowMs()
    const known = this.#heard.get(jobId)
    if (known?.nodeId === nodeId) known.lastMs = nowMs
    else if (known !== undefined || this.#heard.size < maxJobs)
      this.#heard.set(jobId, { nodeId, lastMs: nowMs, isLookedAt: false })
    this.#lookLater()
  }

  /**
   * Schedules one scan of the store for jobs that this node does not know of. It is needed after a start, because all
   * nodes may have been down, and after the loss of a node, which may have just started a job.
   * @param delayMs gives the store time to become available
   */
  lookForOrphans(delayMs: number): void {
    if (this.#isClosed || this.#cancelSearch !== undefined) return
    const { kv, runtime } = this.#options
    this.#cancelSearch = runtime.schedule(delayMs, async () => {
      this.#cancelSearch = undefined
      try {
        for await (const jobId of recordedJobs(kv, this.#closing.signal))
          if (!this.#heard.has(jobId)) this.heard(jobId, '')
      } catch {
        // The store is not available yet.
        this.lookForOrphans(delayMs)
      }
    })
  }

  /** Checks a job without waiting for silence. Use it when there is no other node that could coordinate the job. */
  lookNow(jobId: string): void {
    this.heard(jobId, '')
    const heard = this.#heard.get(jobId)
    if (heard?.isLookedAt === false) void this.#look(jobId, heard)
  }

  /** Stops monitoring a job, because it has ended or this node coordinates it. */
  forget(jobId: string): void {
    this.#heard.delete(jobId)
  }

  #lookLater(): void {
    if (this.#isClosed || this.#heard.size === 0) return
    const { runtime, silenceMs } = this.#options
    this.#cancel ??= runtime.schedule(silenceMs / 4, () => {
      this.#cancel = undefined
      for (const [jobId, heard] of this.#heard)
        if (!heard.isLookedAt && runtime.nowMs() - heard.lastMs >= silenceMs) void this.#look(jobId, heard)
      this.#lookLater()
    })
  }

  async #look(jobId: string, heard: Heard): Promise<void> {
    heard.isLookedAt = true
    try {
      const { owner, orphan } = await readRecord(this.#options.kv, jobId)
      if (this.#isClosed || this.#heard.get(jobId) !== heard) return
      // The job has ended, or was never recorded.
      if (orphan === undefined) this.forget(jobId)
      else if (owner === undefined) {
        if (await this.#options.takeOver(jobId, orphan, heard.nodeId)) this.forget(jobId)
      }
      // The coordinator may be alive and have no work for this node, so the job is checked less often.
      else if (heard.nodeId === '') heard.lastMs = this.#options.runtime.nowMs() - this.#options.silenceMs / 2
    } catch {
      // The store is unreachable, or another node was faster. The job will be checked again.
    } finally {
      heard.isLookedAt = false
    }
  }

  close(): void {
    this.#isClosed = true
    this.#closing.abort()
    this.#cancel?.()
    this.#cancelSearch?.()
    this.#heard.clear()
  }
}
