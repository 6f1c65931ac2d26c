/**
 * Sublevel checks options as QuorateLevel does, and keeps the TTLs, leases and conditions of a batch from being applied
 * to operations that a hook has added.
 *
 * abstract-level merges a batch's options into every operation each time the batch is passed to the parent level. By
 * then, each original operation already carries these options, so they are cleared from the batch.
 */

import { type AbstractLevel, AbstractSublevel } from 'abstract-level'
import type { PutOptions } from '../kv/kv.js'
import { checkedRange, levelShapes, pickOptions } from './option-shapes.js'

export type AnyLevel = AbstractLevel<Buffer | Uint8Array | string, unknown, unknown>

/** The methods that abstract-level does not declare in its types. */
interface PrivateSublevel {
  _batch(operations: readonly object[], options: PutOptions): Promise<void>
}

export class Sublevel extends AbstractSublevel<AnyLevel, Buffer | Uint8Array | string, unknown, unknown> {
  constructor(parent: AnyLevel, name: string, options: object) {
    pickOptions(levelShapes.sublevel, options)
    super(parent, name, options)
  }

  override iterator(options?: object): never {
    return super.iterator(checkedRange('levelIterator', options as object)) as never
  }

  override keys(options?: object): never {
    return super.keys(checkedRange('levelIterator', options as object)) as never
  }

  override values(options?: object): never {
    return super.values(checkedRange('levelIterator', options as object)) as never
  }

  override async clear(options?: object): Promise<void> {
    return super.clear(checkedRange('levelClear', options as object))
  }

  /** @internal */
  _batch(operations: readonly object[], options: PutOptions): Promise<void> {
    const { _batch } = AbstractSublevel.prototype as unknown as PrivateSublevel
    const {
      ttlMs: _ttlMs,
      lease: _lease,
      keepExpiry: _keepExpiry,
      ifVersion: _ifVersion,
      ifRevision: _ifRevision,
      ...others
    } = options
    return _batch.call(this, operations, others)
  }

  /** @internal */
  _sublevel(name: string, options: object): Sublevel {
    return new Sublevel(this as unknown as AnyLevel, name, options)
  }
}
