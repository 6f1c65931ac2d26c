/**
 * What a running job tells: typed events, and the stream that carries them to whoever iterates.
 *
 * Invariants:
 * 1. Each iterator sees every event from the moment it was made, in order, `job-finished` last.
 * 2. Of `progress` events only the newest waits for a slow iterator; all others wait, and there are at most a few for
 *    each attempt of a task.
 * 3. Without an iterator nothing is kept.
 */

export type JobEvent =
  | { readonly type: 'job-started'; readonly jobId: string; readonly maps: number; readonly reducers: number }
  | { readonly type: 'task-started'; readonly taskId: string; readonly attempt: number; readonly nodeId: string }
  | {
      readonly type: 'task-finished'
      readonly taskId: string
      readonly attempt: number
      readonly nodeId: string
      readonly durationMs: number
    }
  | {
      readonly type: 'task-failed'
      readonly taskId: string
      readonly attempt: number
      readonly nodeId: string
      readonly code: string
      readonly message: string
      /** Undefined: the job ends. */
      readonly willRetryInMs: number | undefined
    }
  /** A node does not answer: its tasks, and its finished maps that are still needed, run again elsewhere. */
  | { readonly type: 'worker-lost'; readonly nodeId: string; readonly tasks: readonly string[] }
  | {
      readonly type: 'progress'
      readonly phase: 'map' | 'reduce'
      readonly done: number
      /** Grows while a range of keys proves larger than thought. */
      readonly total: number
      /** Bytes of input read by maps, or fetched by reduces. */
      readonly bytes: number
      readonly elapsedMs: number
      /** How long the phase still takes if it goes on as so far. Undefined: too little was seen of it. */
      readonly remainingMs?: number | undefined
    }
  | {
      readonly type: 'job-finished'
      readonly outcome: 'succeeded' | 'failed' | 'cancelled'
      readonly elapsedMs: number
    }

type Progress = Extract<JobEvent, { readonly type: 'progress' }>

export class JobEvents {
  /** How far the job is; undefined while that is not known. */
  progress: Extract<JobEvent, { readonly type: 'progress' }> | undefined
  /** Rises with each `progress`. */
  changes = 0
  readonly #listeners = new Set<Listener>()
  /** From where the pace of the phase is measured. */
  #since = { done: 0, elapsedMs: 0 }
  #ended = false

  get isOver(): boolean {
    return this.#ended
  }

  /** Resolves when there were more changes than so many, the job is over, or `limit` calls what it is given. */
  async after(changes: number, limit: (end: () => void) => () => void): Promise<void> {
    const listener = this.iterate()
    const cancel = limit(() => void listener.return?.())
    while (this.changes <= changes && !(await listener.next()).done);
    cancel()
    await listener.return?.()
  }

  #withRemaining(event: Progress): Progress {
    const { phase, done, total, elapsedMs } = event
    // Maps begin with the job, and reduces with the last map, unless that was not seen here.
    if (this.progress === undefined) this.#since = phase === 'map' ? this.#since : event
    else if (this.progress.phase !== phase) this.#since = { done: done - 1, elapsedMs: this.progress.elapsedMs }
    const tasks = done - this.#since.done
    const remainingMs = Math.round(((elapsedMs - this.#since.elapsedMs) * (total - done)) / tasks)
    return tasks > 0 && remainingMs >= 0 ? { ...event, remainingMs } : event
  }

  emit(given: JobEvent): void {
    const event = given.type === 'progress' ? this.#withRemaining(given) : given
    if (event.type === 'progress') {
      this.progress = event
      this.changes++
    }
    for (const listener of this.#listeners) listener.add(event)
    if (event.type === 'job-finished') {
      this.#ended = true
      this.#listeners.clear()
    }
  }

  /** An iterator over the events from now on. */
  iterate(): AsyncIterableIterator<JobEvent> {
    const listener = new Listener(() => this.#listeners.delete(listener))
    if (this.#ended) listener.end()
    else this.#listeners.add(listener)
    return listener
  }
}

class Listener implements AsyncIterableIterator<JobEvent> {
  readonly #remove: () => void
  #events: JobEvent[] = []
  #waiting: ((result: IteratorResult<JobEvent, undefined>) => void)[] = []
  #ended = false

  constructor(remove: () => void) {
    this.#remove = remove
  }

  add(event: JobEvent): void {
    if (this.#ended) return
    const waiting = this.#waiting.shift()
    if (waiting !== undefined) waiting({ done: false, value: event })
    else {
      if (event.type === 'progress') this.#events = this.#events.filter(({ type }) => type !== 'progress')
      this.#events.push(event)
    }
    if (event.type === 'job-finished') this.end()
  }

  end(): void {
    this.#ended = true
    this.#remove()
    for (const waiting of this.#waiting.splice(0)) waiting({ done: true, value: undefined })
  }

  [Symbol.asyncIterator](): this {
    return this
  }

  async next(): Promise<IteratorResult<JobEvent, undefined>> {
    const event = this.#events.shift()
    if (event !== undefined) return { done: false, value: event }
    if (this.#ended) return { done: true, value: undefined }
    return new Promise((resolve) => this.#waiting.push(resolve))
  }

  async return(): Promise<IteratorResult<JobEvent, undefined>> {
    this.#events = []
    this.end()
    return { done: true, value: undefined }
  }
}
