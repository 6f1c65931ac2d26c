/** The responses and effects of requests, as the reference machine records them for the other checks. */
import type { CommandStatus } from '../../../src/protocol/entries/command.js'
import type { KnownWrite } from './known-order.js'

/**
 * The expiry of a key: a log time, a lease, or undefined if the key does not expire. `sinceUs` is the true time at
 * which the write was first proposed.
 */
export type ReferenceExpiry =
  | { readonly expiresAtMs: number; readonly ttlMs: number; readonly sinceUs: number }
  | { readonly lease: string }
  | undefined

/** The position of an entry: its group and log index. */
export interface LogPosition {
  readonly group: number
  readonly index: number
}

/** The effect of a request on one key. */
export interface Effect extends KnownWrite {
  readonly key: string
  /**
   * The entry that made the write. In contrast, `index` is the index at which this group obtained the write, possibly
   * by installing the shard.
   */
  readonly doneAt: LogPosition
  /** The key's expiry after the write. */
  readonly expiry: ReferenceExpiry
}

export interface KnownResponse {
  readonly status: CommandStatus
  readonly version: number
  readonly revision: number
  /** The response body in comparable form, or undefined if there is no body. */
  readonly bodyText: string | undefined
}

export interface KnownRequest {
  readonly doneAt: LogPosition
  readonly response: KnownResponse
  readonly effects: readonly Effect[]
}

/** The log position of a write, and the time at which the write was requested or observed. */
export interface Event {
  readonly group: number
  readonly index: number
  readonly atUs: number
}
