/**
 * Rivals divides the jobs among workers that lose claims to each other, by rendezvous hashing. A worker learns of the
 * others from the values of their claims, so the division needs no writes.
 *
 * Invariant: the division only orders a worker's candidates. Any worker may claim any job.
 */
import { fnv1aOfLatin1, toLatin1 } from '../base/bytes.js'
import type { Runtime } from '../base/runtime.js'
import { runMark } from './placement.js'
import type { JobKey } from './records.js'

/** How long a lost claim, or another worker's claim, is remembered. */
const memoryMs = 2500
const idLength = 16

export class Rivals {
  readonly #runtime: Runtime
  readonly #workerId: string
  readonly #seed: number
  /** When each other worker was last seen, by the hash of its id. */
  readonly #seenAtMs = new Map<number, number>()
  #contendedUntilMs = Number.NEGATIVE_INFINITY
  #claims = 0

  constructor(runtime: Runtime) {
    this.#runtime = runtime
    this.#workerId = Buffer.from(runtime.randomBytes(12)).toString('base64url')
    this.#seed = fnv1aOfLatin1(this.#workerId, 0, idLength)
  }

  /** Returns a text that no other claim begins with. */
  newNonce(): string {
    return `${this.#workerId} ${++this.#claims}`
  }

  /** A renewed claim has no nonce, so a worker that is busy with long jobs gets no share. */
  onClaimSeen(value: Uint8Array): void {
    const text = toLatin1(value)
    const seed = fnv1aOfLatin1(text, 0, idLength)
    const hasNonce = text.indexOf(' ') === idLength
    if (hasNonce && seed !== this.#seed) this.#seenAtMs.set(seed, this.#runtime.nowMs())
  }

  onClaimLost(): void {
    this.#contendedUntilMs = this.#runtime.nowMs() + memoryMs
  }

  /** A worker without rivals keeps the exact order of the queue, although it loses the claims of cancelled jobs. */
  get isContended(): boolean {
    return this.#seenAtMs.size > 0 && this.#runtime.nowMs() < this.#contendedUntilMs
  }

  /** Forgets the workers that have stopped claiming, and returns among how many the jobs are divided. */
  countWorkers(): number {
    const oldestMs = this.#runtime.nowMs() - memoryMs
    for (const [seed, seenAtMs] of this.#seenAtMs) if (seenAtMs < oldestMs) this.#seenAtMs.delete(seed)
    return this.isContended ? 1 + this.#seenAtMs.size : 1
  }

  /**
   * Returns a positive number for a job of this worker's share. A run of jobs stays together, to be claimed in one
   * batch.
   */
  affinityOf({ id }: JobKey): number {
    const jobHash = fnv1aOfLatin1(id, 0, id.length)
    const hash = id.startsWith(runMark, 1) ? fnv1aOfLatin1(id, 0, id.indexOf('}')) : jobHash
    let best = 0
    for (const seed of this.#seenAtMs.keys()) best = Math.max(best, mix(hash ^ seed))
    // The fraction makes the workers that help with another's run start at different jobs.
    return mix(hash ^ this.#seed) - best + mix(jobHash ^ this.#seed) / 2 ** 32
  }
}

/** Spreads every bit of a 32-bit integer over the result. */
function mix(value: number): number {
  const product = Math.imul(value ^ (value >>> 16), 0x9e3779b1)
  return Math.imul(product ^ (product >>> 15), 0x9e3779b1) >>> 0
}
