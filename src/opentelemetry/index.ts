/**
 * The entry point `quorate/opentelemetry`: reports calls, lock waits and jobs as OpenTelemetry spans. It is the only
 * entry point that needs `@opentelemetry/api`.
 */

import type { TracerProvider } from '@opentelemetry/api'
import { checkSurplus, noOptions, takeOptions } from '../base/options/options.js'
import { tracing } from '../base/tracing.js'
import { api, loadApi } from './api.js'
import { tracingShape } from './option-shapes.js'
import { SpanTracer } from './span-tracer.js'

/** The options of `enableTracing`. */
export interface TracingOptions {
  /**
   * Also records what may contain personal data: keys, prefixes, the names of locks, the ids of jobs, and the messages
   * and stacks of errors. Default: false.
   */
  readonly includeKeys?: boolean | undefined
  /** The `TracerProvider` that creates the spans. Default: the global one, even if it is registered later. */
  readonly tracerProvider?: { getTracer(name: string): unknown } | undefined
}

/**
 * Traces all nodes, local stores and queues of this thread. Call it before you open them. Another call replaces the
 * options. Returns a function that turns tracing off again.
 *
 * @throws InvalidArgumentError if an option is invalid
 * @throws QuorateError `NOT_INSTALLED` if `@opentelemetry/api` is missing
 *
 * @example
 * const disableTracing = enableTracing({ includeKeys: true })
 * disableTracing()
 */
export function enableTracing(options: TracingOptions = noOptions): () => void {
  checkSurplus('enableTracing', 1, arguments)
  const { includeKeys = false, tracerProvider } = takeOptions(tracingShape, options)
  loadApi()
  const tracer = new SpanTracer((tracerProvider as TracerProvider | undefined) ?? api.trace, includeKeys)
  tracing.tracer = tracer
  return () => {
    if (tracing.tracer === tracer) tracing.tracer = undefined
  }
}
