/**
 * Loads a part of the package when it is first needed.
 *
 * Invariant: whatever an open store needs to serve, repair or back up its data is loaded when it opens, because a
 * deployment may later replace the package's files. Only jobs are loaded afterwards.
 */

import { detached } from './detached.js'
import { messageOf, QuorateError } from './errors.js'
import { cannotLoad } from './package-files.js'

/** The imports that are in progress. Simulated time stands still until they have ended. */
export const pendingImports = new Set<Promise<unknown>>()

/** Wraps an `import()`. Callers continue in the order of their calls, and without I/O once the module is loaded. */
export function onDemand<Module>(load: () => Promise<Module>): () => Promise<Module> {
  let loading: Promise<Module> | undefined
  return () => {
    if (loading !== undefined) return loading
    const started: Promise<Module> = detached(() =>
      load()
        .catch((cause) => {
          loading = undefined
          throw new QuorateError('NOT_INSTALLED', cannotLoad(messageOf(cause)), false, { cause })
        })
        .finally(() => pendingImports.delete(started)),
    )
    pendingImports.add(started)
    loading = started
    return started
  }
}
