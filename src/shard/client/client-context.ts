/** ClientContext is what the parts of a KV client share. A local store has one too, so it includes no messenger. */
import type { Runtime } from '../../base/runtime.js'
import type { Limits } from '../../protocol/limits.js'
import type { Router } from '../router.js'

export interface ClientContext {
  readonly runtime: Runtime
  readonly router: Router
  readonly limits: Limits
  /** Called, possibly often, when a group or its leader is not where the map says, so that a newer map may exist. */
  readonly onMapStale?: (() => void) | undefined
  /** Describes what the node knows to be in the way of its calls, if anything, for use in error messages. */
  readonly whyWaiting?: (() => string | undefined) | undefined
}
