/**
 * Loads a part of the package when it is first needed.
 *
 * Invariant: whatever an open store needs to serve, repair or back up its data is loaded when it opens, because a
 * deployment may later replace the package's files. Only jobs are loaded afterwards.
 */
import { messageOf, QuorateError } from './errors.js'
import { cannotLoad } from './package-files.js'

/** Wraps an `import()`. Once the module is loaded, a call takes no real time, which simulations rely on. */
export function onDemand<Module>(load: () => Promise<Module>): () => Promise<Module> {
  let loaded: Module | undefined
  return async () => {
    try {
      loaded ??= await load()
      return loaded
    } catch (cause) {
      throw new QuorateError('NOT_INSTALLED', cannotLoad(messageOf(cause)), false, { cause })
    }
  }
}
