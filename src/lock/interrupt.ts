/**
 * Interrupt ends the waits of one acquisition. It does the work of a linked AbortSignal, which costs as much as a put
 * to create, and makes a real one only for a wait that needs it.
 *
 * Invariant: the first reason stays.
 */
import { whenAborted } from '../base/signals.js'

export class Interrupt {
  #aborted: { readonly reason: unknown } | null = null
  #controller: AbortController | null = null
  readonly #listeners = new Set<(reason: unknown) => void>()
  readonly #unlinks: (() => void)[] = []

  /** Follows its parents until `release`. */
  constructor(...parents: readonly (AbortSignal | Interrupt | undefined)[]) {
    for (const parent of parents) {
      if (parent instanceof Interrupt) this.#unlinks.push(parent.#listen((reason) => this.abort(reason)))
      else if (parent?.aborted) this.abort(parent.reason)
      else if (parent !== undefined) this.#unlinks.push(whenAborted(parent, () => this.abort(parent.reason)))
    }
  }

  get signal(): AbortSignal {
    if (this.#controller === null) {
      this.#controller = new AbortController()
      this.#listen((reason) => this.#controller!.abort(reason))
    }
    return this.#controller.signal
  }

  abort(reason: unknown): void {
    if (this.#aborted !== null) return
    this.#aborted = { reason }
    for (const listener of this.#listeners) listener(reason)
  }

  throwIfAborted(): void {
    if (this.#aborted !== null) throw this.#aborted.reason
  }

  /** Stops waiting for `work` when aborted. */
  race<Result>(work: Promise<Result>): Promise<Result> {
    return new Promise((resolve, reject) => {
      const stopListening = this.#listen(reject)
      work.then(resolve, reject).then(stopListening, stopListening)
    })
  }

  #listen(listener: (reason: unknown) => void): () => void {
    if (this.#aborted === null) this.#listeners.add(listener)
    else listener(this.#aborted.reason)
    return () => this.#listeners.delete(listener)
  }

  release(): void {
    for (const unlink of this.#unlinks) unlink()
  }
}
