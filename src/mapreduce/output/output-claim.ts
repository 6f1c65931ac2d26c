/**
 * The manifest of an output in the store: one key that says which generation of the output is visible, and which job is
 * making the next (the claim). Every write of it is conditional on the version read before, so that of all who might
 * write only one succeeds:
 *
 * 1. A job claims the prefix, and only then writes data, under a generation of its own that nobody reads;
 * 2. It renews the claim (a write that changes nothing but the version) as long as it lives;
 * 3. It commits with one write that makes its generation the visible one and ends the claim;
 * 4. A claim whose version stands still for `claimExpiryMs`, by the watcher's own monotonic clock, is a dead job's: it
 *    may be taken over or revoked.
 *
 * So a job that was only slow and wakes after its claim was taken cannot commit (its version is gone), and a commit
 * whose answer was lost is found by reading. The revision of the claiming write is the job's fencing token.
 */
import { pause } from '../../base/pacer.js'
import { isTransient, retry } from '../../base/retry.js'
import type { Runtime } from '../../base/runtime.js'
import type { KeyLike, KV } from '../../engine/kv/kv.js'
import { OutputExistsError } from '../api/errors.js'
import { storeRetry } from '../util/store-retry.js'
import { deleteGeneration } from './generations.js'
import { type Committed, type ManifestCell, readManifest, writeIf } from './manifest.js'

export { storeTimeoutMs as patienceMs } from '../util/store-retry.js' // TEMP
export type { Committed, Manifest } from './manifest.js' // TEMP
export { readManifest } from './manifest.js' // TEMP

export interface ClaimTiming {
  readonly renewMs: number
  readonly expiryMs: number
}
export const defaultClaimTiming: ClaimTiming = { renewMs: 4000, expiryMs: 15_000 }

export interface ClaimOptions {
  readonly kv: KV
  readonly prefix: KeyLike
  readonly generation: string
  readonly nodeId: string
  readonly job: string
  readonly runtime: Runtime
  readonly timing: ClaimTiming
}

/** The claim of a job on a prefix. */
export class OutputClaim {
  readonly #options: ClaimOptions
  #cell: ManifestCell
  /** Fencing token: greater than that of every claim before it. */
  readonly fence: number
  #lost: Error | undefined
  #renewal: Promise<void> = Promise.resolve()
  #cancelTimer: () => void = () => {}
  #ended = false

  private constructor(options: ClaimOptions, cell: ManifestCell) {
    this.#options = options
    this.#cell = cell
    this.fence = cell.revision
    this.#scheduleRenewal()
  }

  /**
   * Claims the prefix. @throws OutputExistsError when there is an output (unless `overwrite`) or a living job makes
   * one.
   */
  static take(options: ClaimOptions, overwrite: boolean, signal: AbortSignal): Promise<OutputClaim> {
    const { kv, prefix, generation, nodeId, job, runtime } = options
    return retry({ ...storeRetry, runtime, signal }, async () => {
      for (;;) {
        const cell = await readManifest(kv, prefix, signal)
        const { current, claim } = cell.manifest
        // Else an earlier try has come through.
        if (claim?.generation !== generation) {
          if (current !== undefined && !overwrite)
            throw new OutputExistsError(`there is an output of job ${current.job} at this prefix`)
          if (claim !== undefined && !(await claimIsDead(options, cell, signal))) {
            throw new OutputExistsError(`job ${claim.job} of node ${claim.nodeId} is writing to this prefix`)
          }
        }
        const isOurs = ({ manifest }: ManifestCell): boolean =>
          manifest.claim?.generation === generation && manifest.claim.nodeId === nodeId
        const taken = await writeIf(
          kv,
          prefix,
          cell,
          { format: 1, current, claim: { generation, nodeId, job } },
          isOurs,
          signal,
        )
        if (taken !== undefined) return new OutputClaim(options, taken)
      }
    })
  }

  /** What was visible when the claim was taken. */
  get previous(): Committed | undefined {
    return this.#cell.manifest.current
  }

  /** Set once somebody else has taken or revoked the claim. */
  get lost(): Error | undefined {
    return this.#lost
  }

  /** Not that of another coordinator of the same job, which has taken it over. */
  #isOurs({ manifest: { claim } }: ManifestCell): boolean {
    return claim?.generation === this.#options.generation && claim.nodeId === this.#options.nodeId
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
      const renewed = await writeIf(kv, prefix, this.#cell, this.#cell.manifest, (now) => this.#isOurs(now), undefined)
      if (renewed !== undefined) this.#cell = renewed
      else this.#lose()
    } catch (error) {
      // The store cannot be reached: the next renewal, or the commit, will tell.
      if (!isTransient(error, { idempotent: true })) this.#lost = error as Error
    }
  }

  #lose(): void {
    this.#lost = new OutputExistsError('another job has taken over the output, as this one was thought dead')
    this.#ended = true
  }

  /** Leaves the claim to another coordinator of the job. */
  leave(): Promise<void> {
    return this.#endRenewals()
  }

  async #endRenewals(): Promise<void> {
    this.#ended = true
    this.#cancelTimer()
    await this.#renewal
  }

  /**
   * Makes the generation the visible one. Tries again while the store cannot be reached, for a minute.
   * @throws OutputExistsError when the claim was lost; after the time, the store's error: then only `revoke` can tell
   * whether a try has come through.
   */
  async commit(summary: { pairs: number; bytes: number; keys: 'text' | 'bytes' }, signal: AbortSignal): Promise<void> {
    await this.#endRenewals()
    const { kv, prefix, generation, job, runtime } = this.#options
    const current = { generation, fence: this.fence, job, ...summary }
    const isCommitted = (now: ManifestCell): boolean => now.manifest.current?.generation === generation
    await retry({ ...storeRetry, runtime, signal }, async () => {
      for (;;) {
        if (this.#lost !== undefined) throw this.#lost
        signal.throwIfAborted()
        if (
          (await writeIf(kv, prefix, this.#cell, { format: 1, current, claim: undefined }, isCommitted, undefined)) !==
          undefined
        )
          return
        // Not at our version: either a renewal whose answer was lost, or somebody else.
        const now = await readManifest(kv, prefix)
        if (isCommitted(now)) return
        if (this.#isOurs(now)) this.#cell = now
        else this.#lose()
      }
    })
  }

  /**
   * Gives the claim up, so that this job can never commit. False: it has committed, or another coordinator of it will.
   */
  async revoke(timeoutMs: number): Promise<boolean> {
    await this.#endRenewals()
    const { kv, prefix, generation, runtime } = this.#options
    return retry({ ...storeRetry, runtime, timeoutMs }, async () => {
      for (;;) {
        const cell = await readManifest(kv, prefix)
        const { current, claim } = cell.manifest
        if (current?.generation === generation) return false
        if (claim?.generation === generation && !this.#isOurs(cell)) return false
        if (!this.#isOurs(cell) || (await revokeClaim(kv, prefix, cell)) !== undefined) return true
      }
    })
  }
}

async function revokeClaim(kv: KV, prefix: KeyLike, cell: ManifestCell): Promise<ManifestCell | undefined> {
  const generation = cell.manifest.claim?.generation
  const manifest = { ...cell.manifest, claim: undefined }
  return writeIf(kv, prefix, cell, manifest, (now) => now.manifest.claim?.generation !== generation, undefined)
}

/** Watches a claim for as long as a living job could leave it alone. */
async function claimIsDead(
  options: { kv: KV; prefix: KeyLike; runtime: Runtime; timing: ClaimTiming },
  cell: ManifestCell,
  signal: AbortSignal,
): Promise<boolean> {
  const { kv, prefix, runtime, timing } = options
  await pause(runtime, timing.expiryMs, signal)
  return (await readManifest(kv, prefix, signal)).version === cell.version
}

/**
 * For nodes that worked for a job and lost its coordinator: if that is dead, revokes its claim and removes what it
 * wrote. Does nothing when it lives, has committed, or somebody else was faster.
 */
export async function discardDeadOutput(
  options: { kv: KV; prefix: KeyLike; generation: string; runtime: Runtime; timing: ClaimTiming },
  signal: AbortSignal,
): Promise<void> {
  const { kv, prefix, generation } = options
  const cell = await readManifest(kv, prefix, signal)
  if (cell.manifest.claim?.generation !== generation) return
  if (!(await claimIsDead(options, cell, signal))) return
  if ((await revokeClaim(kv, prefix, cell)) === undefined) return
  await deleteGeneration(kv, prefix, generation, signal)
}
