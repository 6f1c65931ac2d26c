/**
 * Starts work outside the application's `AsyncLocalStorage` contexts, which also hold the active trace span. Node.js
 * gives every timer, socket and promise the context of its creator. Work that outlives a call, or serves other callers
 * too, would otherwise act as the request that happened to start it, and keep that request in memory.
 *
 * Invariant: no code of the application runs directly in `root`, where `enterWith` would change it for all later work.
 */
import { AsyncResource } from 'node:async_hooks'

/** Where a resource keeps its contexts. With `--no-async-context-frame`, it has one property for each storage. */
const contextProperties: readonly unknown[] = ['kResourceStore', 'context_frame']

const createResource = () => new AsyncResource('quorate', { requireManualDestroy: true })

/**
 * This is the package's only use of a private interface of Node.js, which has no public way to create an empty context.
 * A snapshot of the import's context would not do: a package that is first imported during a request would run every
 * queue job as that request. If Node.js renames the properties, test/base/detached.test.ts fails, and background work
 * gets the context of the import, but still never that of a later caller.
 */
function createRoot(): AsyncResource {
  const resource = createResource()
  for (const key of Object.getOwnPropertySymbols(resource))
    if (contextProperties.includes(key.description)) Reflect.set(resource, key, undefined)
  return resource
}

const root = createRoot()
let hasCallers = true

/** Declares that the application makes no calls in this thread, so that its timers have no context to lose. */
export function declareOwnThread(): void {
  hasCallers = false
}

/** Like `detached`, at less cost, for a function that only starts a timer. The timer has a context of its own. */
export function detachedTimer<Timer>(start: () => Timer): Timer {
  return hasCallers ? root.runInAsyncScope(start) : start()
}

/** Calls `work` at once, in an empty context of its own. A caller that awaits the result keeps its context. */
export function detached<Result>(work: () => Result): Result {
  const resource = root.runInAsyncScope(createResource)
  try {
    return resource.runInAsyncScope(work)
  } finally {
    resource.emitDestroy()
  }
}
