/** Gives the layers above the store access to what a view declares, without loading the code of views. */
import type { ExtendedKV } from '../kv/extended-kv.js'
import type { ViewFormat } from './format.js'
import type { IndexDeclaration } from './indexes/index-set.js'
import type { Bounds } from './key-parts.js'

/** Rejects with InvalidArgumentError if a bound has the wrong type. */
export type BoundsCheck = (signal: AbortSignal) => Promise<void>

export interface ViewDeclaration {
  readonly kv: ExtendedKV
  readonly format: ViewFormat<unknown, unknown>
  readonly indexes: readonly IndexDeclaration[]
  /** Returns the check of a valid range, unless its bounds cannot have the wrong type. */
  boundsCheck(range: Bounds, use: { readonly deletes: boolean }): BoundsCheck | undefined
}

/** The name of a view's getter. It is registered, because the view may come from another copy of the package. */
export const viewDeclaration = Symbol.for('quorate.view')

/** Returns undefined for anything but a view. */
export function declarationOf(view: unknown): ViewDeclaration | undefined {
  return (view as { readonly [viewDeclaration]?: ViewDeclaration } | undefined)?.[viewDeclaration]
}
