/**
 * Takeovers: the jobs that this node has heard of, and looks after when their coordinators fall silent.
 *
 * Invariants:
 * 1. Nothing is read or written while coordinators are heard.
 * 2. A job is taken over only when its claim has run out, by one node, and only by one that can run it.
 */
import type { Runtime } from '../../base/runtime.js'
import { sharedController } from '../../base/signals.js'
import type { KV } from '../../engine/kv/kv.js'
import { type OrphanedJob, readRecord, recordedJobs } from './job-record.js'

export interface TakeoversOptions {
  readonly kv: KV
  readonly runtime: Runtime
  /** Who is not heard for so long may be gone. */
  readonly silenceMs: number
  /** Takes the job over, if nobody is faster. False: not this node. */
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

  /** A coordinator has told of its job. */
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
   * Looks once, a little later, for jobs of which nobody has told this node: when it has started, as all nodes may have
   * been down, and when another one is gone, which may have begun one a moment ago.
   * @param delayMs leaves the store time to get going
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
        // The store is not there yet.
        this.lookForOrphans(delayMs)
      }
    })
  }

  /** Looks at a job without waiting for silence: there is no other node that could have it. */
  lookNow(jobId: string): void {
    this.heard(jobId, '')
    const heard = this.#heard.get(jobId)
    if (heard?.isLookedAt === false) void this.#look(jobId, heard)
  }

  /** The job has ended, or is this node's. */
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
      // It has ended, or was never to outlive its coordinator.
      if (orphan === undefined) this.forget(jobId)
      else if (owner === undefined) {
        if (await this.#options.takeOver(jobId, orphan, heard.nodeId)) this.forget(jobId)
      }
      // It may live and have no work for this node: no need to ask so often.
      else if (heard.nodeId === '') heard.lastMs = this.#options.runtime.nowMs() - this.#options.silenceMs / 2
    } catch {
      // The store is away, or somebody was faster: it is looked at again.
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
