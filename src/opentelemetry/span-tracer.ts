/**
 * SpanTracer starts and ends the spans of calls, and decides which span is active meanwhile.
 *
 * Invariants:
 * 1. quorate's own code runs without an active span, and a store call needs one to be traced. So a call has one span
 *    however it is implemented, and the timers and polls that it starts never join the application's trace.
 * 2. The function of a transaction, an update or `getOrPut` runs under the span of its call.
 * 3. A call has the same result and the same error as without tracing.
 */
import type { Attributes, Context, Link, Span, TracerProvider } from '@opentelemetry/api'
import { inBackground } from '../base/background.js'
import { isError, messageOf } from '../base/errors.js'
import type { QueueAttempt, TracedCall, TraceHeaders, Tracer, TraceSpan } from '../base/tracing.js'
import type { JobHandle } from '../mapreduce/api/job-handle.js'
import { api } from './api.js'
import {
  describeAttempt,
  describeCall,
  describeQueueAttempt,
  errorTypeOf,
  formatKey,
  type SpanDescription,
} from './conventions.js'

const jobHeadersKey = Symbol('quorate job headers')
/** Baggage can come from an untrusted request, and must not make a job too large to store. */
const maxHeadersLength = 10_000
/** Tracing systems refuse or truncate very large traces. */
const maxTaskSpans = 1000
/** The calls whose second argument may be a function of the application. */
const callsWithFunction = ['update', 'updateMany', 'getOrPut']

type AttemptFunction = (...parameters: object[]) => unknown

/** A span that has started. It records keys and error messages only with `includeKeys`. */
class OpenSpan implements TraceSpan {
  /** The attempt of a transaction that is running or committing. It ends with this span at the latest. */
  attempt: OpenSpan | undefined
  readonly context: Context

  constructor(
    readonly span: Span,
    parent: Context,
    readonly includeKeys: boolean,
  ) {
    this.context = api.trace.setSpan(parent, span)
  }

  run<Result>(callback: () => Result): Result {
    return api.context.with(this.context, callback)
  }

  addKeys(keys: () => Attributes): void {
    if (this.includeKeys && this.span.isRecording()) this.span.setAttributes(keys())
  }

  end(): void {
    this.attempt?.end()
    if (this.span.isRecording()) this.span.end()
  }

  fail(error: unknown, message?: string): void {
    const { span, includeKeys } = this
    this.attempt?.fail(error)
    if (!span.isRecording()) return
    try {
      span.setStatus({ code: api.SpanStatusCode.ERROR, ...(includeKeys && { message: message ?? messageOf(error) }) })
      span.setAttribute('error.type', errorTypeOf(error))
      if (includeKeys && isError(error)) span.recordException(error)
    } catch {
      // An application can throw anything, including an object whose getters throw.
    }
    span.end()
  }

  readonly rethrow = (error: unknown): never => {
    this.fail(error)
    throw error
  }
}

export class SpanTracer implements Tracer {
  readonly #provider: TracerProvider
  readonly #includeKeys: boolean
  /** By the `tx` of the attempt. */
  readonly #attempts = new WeakMap<object, OpenSpan>()

  constructor(provider: TracerProvider, includeKeys: boolean) {
    this.#provider = provider
    this.#includeKeys = includeKeys
  }

  #start({ name, kind, attributes, keys }: SpanDescription, parent: Context, links: Link[] = []): OpenSpan {
    const span = this.#provider.getTracer('quorate').startSpan(name, { kind, attributes, links }, parent)
    const open = new OpenSpan(span, parent, this.#includeKeys)
    if (keys !== undefined) open.addKeys(keys)
    return open
  }

  call<Result>(call: TracedCall, invoke: (args: unknown[]) => Result): Result {
    const parent = api.context.active()
    const hasParent = api.trace.getSpan(parent) !== undefined
    const description = describeCall(call)
    if (!hasParent && !description?.canBeRoot) return invoke(call.args)
    // A call without a span still leaves the application's, or the calls that it makes would be traced.
    if (description === undefined) return api.context.with(api.ROOT_CONTEXT, () => invoke(call.args))
    const open = this.#start(description, parent)
    try {
      return api.context.with(innerContextOf(description, open), () => {
        const result = invoke(this.#bindFunctions(call, open))
        return this.#endWith(result, call, open) as Result
      })
    } catch (error) {
      return open.rethrow(error)
    }
  }

  /** Returns the arguments of a call, with the application's function bound to the call's span. */
  #bindFunctions({ name, args }: TracedCall, open: OpenSpan): unknown[] {
    const [first, second] = args
    if (callsWithFunction.includes(name) && typeof second === 'function')
      return args.with(1, api.context.bind(open.context, second))
    if (name === 'transaction' && typeof first === 'function')
      return args.with(0, this.#withAttemptSpans(first as AttemptFunction, open))
    return args
  }

  /** Wraps the function of a transaction, so that each of its runs has a span. */
  #withAttemptSpans(run: AttemptFunction, open: OpenSpan): AttemptFunction {
    let attempts = 0
    return (...parameters) => {
      open.span.setAttribute('quorate.attempts', ++attempts)
      open.attempt = this.#start(describeAttempt('transaction attempt', attempts), open.context)
      // The function of a view's transaction gets the view first.
      this.#attempts.set(parameters.at(-1)!, open.attempt)
      return open.attempt.run(() => run(...parameters))
    }
  }

  onConflict(attempt: object, key: Uint8Array | undefined): void {
    const open = this.#attempts.get(attempt)
    open?.span.setAttribute('quorate.conflict', true)
    open?.addKeys(() => ({ 'quorate.key': formatKey(key) }))
    open?.end()
  }

  /** Ends a span when its promise settles, or when its iterator or its job ends. */
  #endWith(result: unknown, { subject, name }: TracedCall, open: OpenSpan): unknown {
    if (result instanceof Promise)
      return result.then((value) => {
        if (name === 'acquire') open.span.setAttribute('quorate.lock.acquired', value !== null)
        if (name === 'add') open.addKeys(() => ({ 'messaging.message.id': value }))
        open.end()
        return value
      }, open.rethrow)
    if (subject === 'jobs') inBackground(this.#followJob(result as JobHandle, open))
    else if (typeof (result as AsyncGenerator).next === 'function') followIterator(result as AsyncGenerator, open)
    else open.end()
    return result
  }

  /** The tasks run in other processes, so their spans are made from the job's events. */
  async #followJob(job: JobHandle, open: OpenSpan): Promise<void> {
    open.addKeys(() => ({ 'quorate.job.id': job.jobId }))
    const tasks = new Map<string, OpenSpan>()
    for await (const event of job) {
      if (event.type === 'job-started')
        open.span.setAttributes({ 'quorate.job.maps': event.maps, 'quorate.job.reducers': event.reducers })
      if (!('taskId' in event)) continue
      const { taskId, attempt, nodeId } = event
      const id = `${taskId} ${attempt}`
      if (event.type === 'task-finished') tasks.get(id)?.end()
      else if (event.type === 'task-failed') tasks.get(id)?.fail(event, event.message)
      else if (tasks.size < maxTaskSpans) {
        const attributes = { 'quorate.task': taskId, 'quorate.node': nodeId }
        tasks.set(id, this.#start(describeAttempt('mapReduce task', attempt, attributes), open.context))
      }
    }
    for (const task of tasks.values()) task.end()
    await job.result().then(
      () => open.end(),
      (error) => open.fail(error),
    )
  }

  jobHeaders(): TraceHeaders | undefined {
    return api.context.active().getValue(jobHeadersKey) as TraceHeaders | undefined
  }

  startQueueAttempt(attempt: QueueAttempt): TraceSpan {
    const parent = api.propagation.extract(api.ROOT_CONTEXT, attempt.headers ?? {})
    const producer = api.trace.getSpanContext(parent)
    return this.#start(describeQueueAttempt(attempt), parent, producer && [{ context: producer }])
  }
}

/** Returns the context for quorate's own code. It has no span, but carries the headers for a job that is being added. */
function innerContextOf({ kind }: SpanDescription, open: OpenSpan): Context {
  if (kind !== api.SpanKind.PRODUCER) return api.ROOT_CONTEXT
  return api.ROOT_CONTEXT.setValue(jobHeadersKey, headersOf(open.context))
}

/** Leaves out the baggage if the headers would be too large with it. */
function headersOf(producer: Context): TraceHeaders | undefined {
  for (const each of [producer, api.propagation.deleteBaggage(producer)]) {
    const headers = {}
    api.propagation.inject(each, headers)
    if (Object.keys(headers).length > 0 && JSON.stringify(headers).length <= maxHeadersLength) return headers
  }
  return undefined
}

/** A generator runs in the context of the caller of `next`, so each step must leave the application's span again. */
function followIterator(iterator: AsyncGenerator, open: OpenSpan): void {
  let rows = 0
  const onStep = (step: IteratorResult<unknown>) => {
    if (!step.done) rows++
    else if (open.span.isRecording()) open.span.setAttribute('db.response.returned_rows', rows).end()
    return step
  }
  for (const name of ['next', 'return', 'throw'] as const) {
    const resume = iterator[name].bind(iterator) as (value?: unknown) => Promise<IteratorResult<unknown>>
    iterator[name] = (value?: unknown) =>
      api.context.with(api.ROOT_CONTEXT, () => resume(value)).then(onStep, open.rethrow)
  }
}
