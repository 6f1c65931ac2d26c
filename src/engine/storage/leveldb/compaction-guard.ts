/**
 * CompactionGuard keeps the stock binary from flushing its write buffer during a requested compaction. It may put the
 * new table into a gap that the compaction's output then covers, and abort the process. quorate's build has a fix.
 *
 * Invariants:
 * 1. Requested compactions run one at a time, because each begins with a flush.
 * 2. A compaction starts with an empty write buffer, and writes wait for its end once they may have filled the buffer.
 */
const ignore = () => {}

export class CompactionGuard {
  readonly #bufferBytes: number
  readonly #flush: () => Promise<void>
  /** Writes and the starts of compactions take turns. Neither of these promises rejects. */
  #lastTurn: Promise<void> = Promise.resolve()
  #compaction: Promise<void> = Promise.resolve()
  #bytesSinceStart = 0

  constructor(bufferBytes: number, flush: () => Promise<void>) {
    this.#bufferBytes = bufferBytes
    this.#flush = flush
  }

  /** Runs a write that adds about `bytes` to the write buffer. LevelDB checks the buffer only before a write. */
  write(bytes: number, run: () => Promise<void>): Promise<void> {
    return this.#inTurn(async () => {
      // The other half allows for the memory that LevelDB's allocator wastes.
      if (this.#bytesSinceStart > this.#bufferBytes / 2) await this.#compaction
      this.#bytesSinceStart += bytes
      await run()
    })
  }

  /** Runs a requested compaction. */
  async compact(run: () => Promise<void>): Promise<void> {
    let done: Promise<void> | undefined
    await this.#compaction
    await this.#inTurn(async () => {
      await this.#compaction
      await this.#flush()
      this.#bytesSinceStart = 0
      done = run()
      this.#compaction = done.catch(ignore)
    })
    return done
  }

  #inTurn(run: () => Promise<void>): Promise<void> {
    const done = this.#lastTurn.then(run)
    this.#lastTurn = done.catch(ignore)
    return done
  }
}
