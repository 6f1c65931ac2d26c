/**
 * A fair read-write lock for a database. It admits any number of readers or any number of writers, but never both.
 *
 * Invariants:
 * 1. No read is in flight while a write is, and no write while a read is.
 * 2. A write starts after all reads that were requested before it. A read waits only for the writes that are in flight
 *    or at the head of the queue when it is requested. Neither mode can starve the other.
 */

export type LockMode = 'read' | 'write'

/** A pending or granted request for the lock. Once it is granted, the other mode waits until it is released. */
export class LockRequest {
  readonly mode: LockMode
  /** Resolves when the lock is granted. */
  readonly granted: Promise<void>
  readonly #onRelease: (request: LockRequest) => void
  #grant = () => {}
  #isGranted = false
  #isReleased = false

  constructor(mode: LockMode, onRelease: (request: LockRequest) => void) {
    this.mode = mode
    this.#onRelease = onRelease
    this.granted = new Promise((resolve) => {
      this.#grant = resolve
    })
  }

  get isGranted(): boolean {
    return this.#isGranted
  }

  grant(): void {
    this.#isGranted = true
    this.#grant()
  }

  /** Releases the lock, or cancels the request if it has not been granted yet. */
  release(): void {
    if (this.#isReleased) return
    this.#isReleased = true
    this.#onRelease(this)
  }
}

export class ReadWriteLock {
  /** The mode of the current holders. It is meaningless while there are none. */
  #mode: LockMode = 'read'
  #holders = 0
  /** The waiting requests, in arrival order. */
  #waiting: LockRequest[] = []

  acquire(mode: LockMode): LockRequest {
    const request = new LockRequest(mode, (released) => this.#release(released))
    if (this.#holders === 0 || (this.#mode === mode && this.#waiting.length === 0)) this.#grant([request])
    else this.#waiting.push(request)
    return request
  }

  #grant(requests: readonly LockRequest[]): void {
    this.#holders += requests.length
    for (const request of requests) {
      this.#mode = request.mode
      request.grant()
    }
  }

  #release(request: LockRequest): void {
    if (request.isGranted) this.#holders--
    else this.#waiting = this.#waiting.filter((each) => each !== request)
    if (this.#holders > 0) return
    const waiting = this.#waiting
    const firstRead = waiting.findIndex(({ mode }) => mode === 'read')
    // If a read is first, grant all waiting reads. Otherwise grant the writes ahead of the first read.
    const [next, later] =
      firstRead === 0
        ? [waiting.filter(({ mode }) => mode === 'read'), waiting.filter(({ mode }) => mode === 'write')]
        : [waiting.slice(0, firstRead < 0 ? undefined : firstRead), firstRead < 0 ? [] : waiting.slice(firstRead)]
    this.#waiting = later
    this.#grant(next)
  }
}
