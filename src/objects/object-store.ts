/** ObjectStore is what a directory and a prefix in S3 have in common. This file contains only types. */

/** Names are relative to the store's location, and use `/` as their separator. */
export interface ObjectStore {
  /** The path or URL, for messages. */
  readonly location: string
  /** Creates or replaces an object as a whole, and resolves when it is durable. */
  put(name: string, content: Uint8Array, signal: AbortSignal): Promise<void>
  /** Resolves to undefined if there is no such object. */
  get(name: string, signal: AbortSignal): Promise<Uint8Array | undefined>
  /** Lists the sorted names in a directory, which is empty or ends in `/`. Those of subdirectories end in `/` too. */
  list(directory: string, signal: AbortSignal): Promise<string[]>
  /** Succeeds also if there is no such object. */
  delete(name: string, signal: AbortSignal): Promise<void>
}
