/**
 * Gives the methods of a public class what every call of an application needs: a check for surplus arguments, a trace
 * span (tracing.ts), the caller in the stack of its error (caller-frames.ts), a turn for the event loop in a long loop
 * (yielding.ts), and iterators that end when their consumer leaves.
 *
 * Invariant: no parameter of such a method has a default value, so its `length` is the number of its parameters.
 */

import { rethrowToCaller } from './caller-frames.js'
import { checkSurplus } from './options/options.js'
import { afterTick } from './runtime.js'
import { type Subject, tracing } from './tracing.js'
import { countCall, yielding } from './yielding.js'

type Method = (...args: unknown[]) => unknown

interface PublicMethods<Name> {
  /** Without a subject, a trace shows the calls that the methods make instead of the methods. */
  readonly subject?: Subject
  /** The methods that `only` and `except` leave out get just the check of their arguments. */
  readonly only?: readonly Name[]
  readonly except?: readonly Name[]
  /** Another package calls the methods, and may pass more arguments than they know. */
  readonly isAdapter?: true
}

/** These return the same promise each time, so that it is enough to await any one of the calls. */
const idempotentMethods: readonly PropertyKey[] = ['close', 'release']

/** Prepares the promise that a public function returns. */
export function publicResult<Result>(result: Promise<Result>): Promise<Result> {
  return yielding(result.catch(rethrowToCaller))
}

const finished = Object.freeze({ done: true, value: undefined } as const)
const ignore = () => {}

const takeBuffered = Symbol('takeBuffered')
type Buffering = { [takeBuffered]?: () => unknown }

/**
 * Lets the public form of a generator return the items that it has in memory without resuming it, which takes four
 * promises. `take` returns what the generator would yield next, or undefined if the generator has to run.
 */
export function withBufferedItems<Item extends object>(
  generator: AsyncGenerator<Item, void, void> & Buffering,
  take: () => Item | undefined,
): AsyncGenerator<Item, void, void> {
  generator[takeBuffered] = take
  return generator
}

/**
 * A generator queues `return` and `throw` behind a pending `next`, so a destroyed stream would stay open until the next
 * item, which may never come.
 *
 * Modifies an iterator: `return` and `throw` call `interrupt`, and end the pending calls of `next` in this tick. The
 * iterator cleans up when its current step ends, so `interrupt` is needed only if that step has no timeout.
 */
export function closable<Source extends AsyncIterator<unknown> & Buffering>(
  iterator: Source,
  interrupt?: () => void,
): Source {
  const { next, return: close, [takeBuffered]: take } = iterator
  /** The pending calls of `next`, which settle in order. */
  const pending: ((result: IteratorResult<unknown>) => void)[] = []
  let hasLeft = false
  if (take !== undefined) iterator[takeBuffered] = () => (hasLeft || pending.length > 0 ? undefined : take())
  iterator.next = () =>
    new Promise((resolve, reject) => {
      if (hasLeft) return resolve(finished)
      pending.push(resolve)
      next.call(iterator).then(
        (result) => {
          pending.shift()
          resolve(result)
        },
        (error: unknown) => {
          pending.shift()
          if (hasLeft) resolve(finished)
          else reject(error)
        },
      )
    })
  const leave = async () => {
    if (hasLeft) return
    hasLeft = true
    const isWaiting = pending.length > 0
    interrupt?.()
    const closing = close?.call(iterator)
    if (!isWaiting) return void (await closing)
    closing?.catch(ignore)
    // An item that is already on its way must arrive, because a cursor may have passed it.
    await afterTick()
    for (const resolve of pending) resolve(finished)
  }
  iterator.return = async (value) => {
    await leave()
    return { done: true, value: await value }
  }
  iterator.throw = async (error) => {
    await leave()
    throw error
  }
  return iterator
}

/** Returns a closable generator whose waits follow a signal, which aborts when the consumer leaves. */
export function untilLeft<Item>(
  generate: (left: AbortSignal) => AsyncGenerator<Item, void, void>,
): AsyncGenerator<Item, void, void> {
  const left = new AbortController()
  return closable(generate(left.signal), () => left.abort())
}

/** An iterator waits for I/O after each page, so only its creation counts as a call. */
function prepareIterator(iterator: AsyncIterator<unknown> & Buffering): void {
  const { next, [takeBuffered]: take } = closable(iterator)
  const step = () => {
    // A span counts the steps of the generator.
    const value = tracing.tracer === undefined ? take?.() : undefined
    return value === undefined ? next().catch(rethrowToCaller) : Promise.resolve({ value, done: false })
  }
  iterator.next = countCall() ? () => publicResult(next()) : step
}

/** The replacement has no parameters, so that a test runner that gets it as a hook passes no callback. */
function replaceMethod(methods: object, name: PropertyKey, call: Method): void {
  Object.defineProperty(call, 'name', { value: (Reflect.get(methods, name) as Method).name })
  Object.defineProperty(methods, name, { value: call, configurable: true, writable: true })
}

function surplusCheckOf({ name, length }: Method): (args: unknown[]) => void {
  return (args) => checkSurplus(name, length, args)
}

function methodsOf<Methods extends object>(methods: Methods): [keyof Methods, Method][] {
  return (Reflect.ownKeys(methods) as (keyof Methods)[]).flatMap((name) => {
    const { value } = Object.getOwnPropertyDescriptor(methods, name)!
    return typeof value === 'function' && name !== 'constructor' ? [[name, value]] : []
  })
}

/** Gives the methods of a prototype just the check of their arguments. */
export function checkedMethods<Methods extends object>(
  methods: Methods,
  except: readonly (keyof Methods)[] = [],
): void {
  for (const [name, method] of methodsOf(methods)) {
    if (except.includes(name)) continue
    const check = surplusCheckOf(method)
    replaceMethod(methods, name, function (this: unknown, ...args) {
      check(args)
      return method.apply(this, args)
    })
  }
}

/** Wraps the methods of a prototype. */
export function publicMethods<Methods extends object>(
  methods: Methods,
  options: PublicMethods<keyof Methods> = {},
): void {
  const { subject, only, except = [], isAdapter } = options
  const selected = methodsOf(methods).filter(([name]) => (only?.includes(name) ?? true) && !except.includes(name))
  const names = selected.map(([name]) => name)
  checkedMethods(methods, names)
  for (const [name, method] of selected) {
    const check = isAdapter ? ignore : surplusCheckOf(method)
    const prepare = idempotentMethods.includes(name) ? yielding : publicResult
    const trace = (target: unknown, args: unknown[]) =>
      tracing.tracer!.call({ subject: subject!, name: method.name, target, args }, (bound) =>
        method.apply(target, bound),
      )
    replaceMethod(methods, name, function (this: unknown, ...args) {
      check(args)
      const result =
        tracing.tracer === undefined || subject === undefined ? method.apply(this, args) : trace(this, args)
      if (result instanceof Promise) return prepare(result)
      const iterator = result as AsyncIterator<unknown> | undefined
      if (typeof iterator?.next === 'function' && result !== this) prepareIterator(iterator)
      return result
    })
  }
}
