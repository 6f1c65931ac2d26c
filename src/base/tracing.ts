/**
 * The hooks through which `quorate/opentelemetry` observes calls. The rest of the package knows nothing of
 * OpenTelemetry, and while tracing is off, a hook costs one comparison.
 */
import { sharedAcrossReloads } from './package-files.js'

/** What a call is made on. Calls on `internal` get no span, and neither does the work that they start. */
export type Subject = 'store' | 'index' | 'lock' | 'queue' | 'jobs' | 'internal'

export interface TracedCall {
  readonly subject: Subject
  /** The name of the method. */
  readonly name: string
  readonly target: unknown
  readonly args: unknown[]
}

/** A trace context in the form of headers, such as `traceparent`. */
export type TraceHeaders = Readonly<Record<string, string>>

export interface QueueAttempt {
  readonly queue: string
  readonly id: string
  readonly attempt: number
  readonly headers: TraceHeaders | undefined
}

export interface TraceSpan {
  /** Calls a function of the application with this span as the active one. */
  run<Result>(callback: () => Result): Result
  /** Only the first call of `end` or `fail` counts. */
  end(): void
  fail(error: unknown): void
  /** Calls `fail`, and throws the error again. */
  readonly rethrow: (error: unknown) => never
}

export interface Tracer {
  /** Makes a call by means of `invoke`, and returns its result or an equivalent promise. */
  call<Result>(call: TracedCall, invoke: (args: unknown[]) => Result): Result
  /** Returns the trace context to store with the queue job that the current call adds. */
  jobHeaders(): TraceHeaders | undefined
  startQueueAttempt(attempt: QueueAttempt): TraceSpan
  /** Reports that an attempt of a transaction had a conflict, with the key if it is known. */
  onConflict(attempt: object, key: Uint8Array | undefined): void
}

export const tracing = sharedAcrossReloads<{ tracer: Tracer | undefined }>('tracing', { tracer: undefined })

/** Traces work that is not a method of a public class. */
export function traced<Result>(subject: Subject, name: string, target: unknown, work: () => Result): Result {
  return tracing.tracer === undefined ? work() : tracing.tracer.call({ subject, name, target, args: [] }, work)
}

/** Runs work that quorate does on its own schedule. The span that is active may have ended long ago. */
export function untraced<Result>(work: () => Result): Result {
  return traced('internal', 'background', undefined, work)
}

/** Modifies an iterator that has no end. Its steps run in its consumer's context, and would all join that trace. */
export function withUntracedSteps<Source extends AsyncIterator<unknown>>(iterator: Source): Source {
  const next = iterator.next.bind(iterator)
  iterator.next = () => untraced(next)
  return iterator
}
