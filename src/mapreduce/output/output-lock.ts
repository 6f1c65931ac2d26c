/**
 * The output lock gives one job the right to write to a prefix in the store. It is stored in the field `claim` of the
 * manifest (manifest.ts), whose writes are all conditional on the version that was read before.
 *
 * 1. A job locks the prefix before it writes any data, and writes under its own generation, which no reader uses.
 * 2. While it is alive, it renews the lock with a write that changes only the version.
 * 3. It commits with one write, which makes its generation visible and ends the lock.
 * 4. If the version does not change for `expiryMs` on an observer's own monotonic clock, the job is considered dead.
 *    Its lock may then be taken over or revoked.
 *
 * A job that was only slow therefore cannot commit after its lock was taken, because the version has changed. A commit
 * whose response was lost is detected by reading. The revision of the locking write is the job's fencing token.
 */

import { isTransient, retry } from '../../base/retry.js'
import { pause } from '../../base/waiting.js'
import type { KeyLike, KV } from '../../kv/kv.js'
import { OutputExistsError } from '../api/errors.js'
import type { JobStoreContext } from '../api/runner-context.js'
import type { ClaimTiming } from '../api/timing.js'
import { storeRetry } from '../util/store-retry.js'
import { deleteGeneration } from './generations.js'
import { type Committed, readManifest, type VersionedManifest, writeManifestIf } from './manifest.js'

export interface OutputLockOptions extends JobStoreContext {
  readonly prefix: KeyLike
  readonly generation: string
  readonly job: string
  readonly timing: ClaimTiming
}

type ObserverOptions = Omit<OutputLockOptions, 'nodeId' | 'job'>

/** A lock that this job holds, and renews until it commits or gives the lock up. */
export class OutputLock {
  readonly #options: OutputLockOptions
  #stored: VersionedManifest
  /** The fencing token, which is greater than that of every earlier lock. */
  readonly fence: number
  #lost: Error | undefined
  #renewal: Promise<void> = Promise.resolve()
  #cancelTimer: () => void = () => {}
  #ended = false

  private constructor(options: OutputLockOptions, stored: VersionedManifest) {
    this.#options = options
    this.#stored = stored
    this.fence = stored.revision
    this.#scheduleRenewal()
  }

  /**
   * Locks the prefix.
   * @throws OutputExistsError if an output exists and `overwrite` is false, or if a live job is writing one.
   */
  static take(options: OutputLockOptions, overwrite: boolean, signal: AbortSignal): Promise<OutputLock> {
    const { kv, prefix, generation, nodeId, job, runtime } = options
    return retry({ ...storeRetry, runtime, signal }, async () => {
      for (;;) {
        const stored = await readManifest(kv, prefix, signal)
        const { current, claim: lock } = stored.manifest
        // A lock with our generation comes from an earlier try or coordinator of this job, and needs no checks.
        if (lock?.generation !== generation) {
          if (current !== undefined && !overwrite)
            throw new OutputExistsError(
              `This prefix holds an output of job ${current.job}: choose another prefix, or set \`overwrite\``,
            )
          if (lock !== undefined && !(await isHolderDead(options, stored, signal))) {
            throw new OutputExistsError(
              `Job ${lock.job} on node ${lock.nodeId} is writing to this prefix: wait for it, or choose another prefix`,
            )
          }
        }
        const isOurs = ({ manifest }: VersionedManifest): boolean =>
          manifest.claim?.generation === generation && manifest.claim.nodeId === nodeId
        const taken = await writeManifestIf(
          kv,
          prefix,
          stored,
          { format: 1, current, claim: { generation, nodeId, job } },
          isOurs,
          signal,
        )
        if (taken !== undefined) return new OutputLock(options, taken)
      }
    })
  }

  /** The output that was visible when the lock was taken. */
  get previous(): Committed | undefined {
    return this.#stored.manifest.current
  }

  /** The error to report once another job or node has taken or revoked the lock. */
  get lost(): Error | undefined {
    return this.#lost
  }

  /** Whether this node holds the lock. False if another coordinator of the same job has taken it over. */
  #isOurs({ manifest: { claim: lock } }: VersionedManifest): boolean {
    return lock?.generation === this.#options.generation && lock.nodeId === this.#options.nodeId
  }

  #scheduleRenewal(): void {
    if (this.#ended) return
    this.#cancelTimer = this.#options.runtime.schedule(this.#options.timing.renewMs, () => {
      this.#renewal = this.#renew().finally(() => this.#scheduleRenewal())
    })
  }

  async #renew(): Promise<void> {
    const { kv, prefix } = this.#options
    try {
      const renewed = await writeManifestIf(
        kv,
        prefix,
        this.#stored,
        this.#stored.manifest,
        (latest) => this.#isOurs(latest),
        undefined,
      )
      if (renewed !== undefined) this.#stored = renewed
      else this.#lose()
    } catch (error) {
      // After a transient error, the next renewal or the commit finds out whether the lock is still held.
      if (!isTransient(error, { idempotent: true })) this.#lost = error as Error
    }
  }

  #lose(): void {
    this.#lost = new OutputExistsError('Another job took over the output because this job was considered dead')
    this.#ended = true
  }

  /** Stops renewing without revoking, so that another coordinator of the job can take the lock over. */
  leave(): Promise<void> {
    return this.#endRenewals()
  }

  async #endRenewals(): Promise<void> {
    this.#ended = true
    this.#cancelTimer()
    await this.#renewal
  }

  /**
   * Makes this job's generation visible. It retries for up to a minute while the store is unavailable.
   * @throws OutputExistsError if the lock was lost. After the minute it throws the store's error, and only `revoke`
   * can determine whether a write succeeded.
   */
  async commit(summary: { pairs: number; bytes: number; keys: 'text' | 'bytes' }, signal: AbortSignal): Promise<void> {
    await this.#endRenewals()
    const { kv, prefix, generation, job, runtime } = this.#options
    const current = { generation, fence: this.fence, job, ...summary, layout: 'blocks' } as const
    const isCommitted = (latest: VersionedManifest): boolean => latest.manifest.current?.generation === generation
    await retry({ ...storeRetry, runtime, signal }, async () => {
      for (;;) {
        if (this.#lost !== undefined) throw this.#lost
        signal.throwIfAborted()
        if (
          (await writeManifestIf(
            kv,
            prefix,
            this.#stored,
            { format: 1, current, claim: undefined },
            isCommitted,
            undefined,
          )) !== undefined
        )
          return
        // The version has changed, either through our own renewal whose response was lost or through another writer.
        const latest = await readManifest(kv, prefix)
        if (isCommitted(latest)) return
        if (this.#isOurs(latest)) this.#stored = latest
        else this.#lose()
      }
    })
  }

  /**
   * Gives up the lock, so that this job can never commit. Returns false if the job has already committed, or if
   * another of its coordinators holds the lock.
   */
  async revoke(timeoutMs: number): Promise<boolean> {
    await this.#endRenewals()
    const { kv, prefix, generation, runtime } = this.#options
    return retry({ ...storeRetry, runtime, timeoutMs }, async () => {
      for (;;) {
        const stored = await readManifest(kv, prefix)
        const { current, claim: lock } = stored.manifest
        if (current?.generation === generation) return false
        if (lock?.generation === generation && !this.#isOurs(stored)) return false
        if (!this.#isOurs(stored) || (await revokeLock(kv, prefix, stored)) !== undefined) return true
      }
    })
  }
}

async function revokeLock(kv: KV, prefix: KeyLike, stored: VersionedManifest): Promise<VersionedManifest | undefined> {
  const generation = stored.manifest.claim?.generation
  const manifest = { ...stored.manifest, claim: undefined }
  return writeManifestIf(
    kv,
    prefix,
    stored,
    manifest,
    (latest) => latest.manifest.claim?.generation !== generation,
    undefined,
  )
}

/** Watches a lock for longer than a live job would leave it unrenewed, and returns whether it stayed unchanged. */
async function isHolderDead(
  options: ObserverOptions,
  stored: VersionedManifest,
  signal: AbortSignal,
): Promise<boolean> {
  const { kv, prefix, runtime, timing } = options
  await pause(runtime, timing.expiryMs, signal)
  return (await readManifest(kv, prefix, signal)).version === stored.version
}

/**
 * Revokes the lock of a dead coordinator and removes what it wrote. Worker nodes call this when they lose a job's
 * coordinator. It does nothing if the coordinator is alive or has committed, or if another node was faster.
 */
export async function discardDeadOutput(options: ObserverOptions, signal: AbortSignal): Promise<void> {
  const { kv, prefix, generation } = options
  const stored = await readManifest(kv, prefix, signal)
  if (stored.manifest.claim?.generation !== generation) return
  if (!(await isHolderDead(options, stored, signal))) return
  if ((await revokeLock(kv, prefix, stored)) === undefined) return
  await deleteGeneration(kv, prefix, generation, signal)
}
