/** How a view sets and lifts its index guard (index-guards.ts), on a store that keeps guards. */
import type { IndexGuard } from '../protocol/keys/index-guards.js'
import type { WaitOptions } from './kv.js'

/** The name of a store's getter for its `GuardBackend`. */
export const guardBackend = Symbol('guard backend')

/** Sets or lifts a guard in every shard that can hold keys of its view. */
export type GuardBackend = (guard: IndexGuard, isSet: boolean, wait: WaitOptions) => Promise<unknown>

/** Returns undefined for a store that keeps no guards. */
export const guardsOf = (store: object): GuardBackend | undefined =>
  (store as { readonly [guardBackend]?: GuardBackend })[guardBackend]
