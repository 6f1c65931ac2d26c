/**
 * Starts work outside the application's `AsyncLocalStorage` contexts, which also hold the active trace span. Node.js
 * gives every timer, socket and promise the context of its creator. Work that outlives a call, or serves other callers
 * too, would otherwise act as the request that happened to start it, and keep that request in memory.
 *
 * Node.js has no public way to create an empty context, so this work gets the context in which the package was imported.
 * That is empty, unless the first import happened during a request.
 *
 * Invariants:
 * 1. Detached work never gets the context of a caller.
 * 2. No code of the application runs directly in `root`, where `enterWith` would change it for all later work.
 */
import { AsyncResource } from 'node:async_hooks'

const createResource = () => new AsyncResource('quorate', { requireManualDestroy: true })

let root = createResource()
let hasCallers = true

/** Declares that the application makes no calls in this thread, so that its timers have no context to lose. */
export function declareOwnThread(): void {
  hasCallers = false
}

/** Removes a known part of the import's context from later work. `exit` calls its function without that part. */
export function excludeFromDetached(exit: (create: () => AsyncResource) => AsyncResource): void {
  root = detached(() => exit(createResource))
}

/** Like `detached`, at less cost, for a function that only starts a timer. The timer has a context of its own. */
export function detachedTimer<Timer>(start: () => Timer): Timer {
  return hasCallers ? root.runInAsyncScope(start) : start()
}

/** Calls `work` at once, in its own copy of the import's context. A caller that awaits the result keeps its context. */
export function detached<Result>(work: () => Result): Result {
  const resource = root.runInAsyncScope(createResource)
  try {
    return resource.runInAsyncScope(work)
  } finally {
    resource.emitDestroy()
  }
}
