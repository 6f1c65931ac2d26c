/**
 * Holds lists the aborted attempts of one job group whose handlers may still be running. No job of the group starts
 * until the list is empty or has expired.
 *
 * Invariant: the list is one key, so that a claim can be conditional on its absence. Only an addition extends its TTL.
 */

import type { BatchOperation } from '../../kv/kv.js'
import type { Access } from '../access.js'
import type { QueueRecords } from '../records.js'

/** Jobs that were claimed in one write have the same revision. */
const nameOf = (id: string, revision: number) => `${revision} ${id}`

export class Holds {
  readonly #records: QueueRecords
  readonly #access: Access
  readonly #key: string
  #attempts: Set<string> | undefined
  /** It is set once the list has changed. */
  #ttlMs: number | undefined

  constructor(records: QueueRecords, access: Access, group: string) {
    this.#records = records
    this.#access = access
    this.#key = records.groupKey('stopping', group)
  }

  async #read(): Promise<Set<string>> {
    if (this.#attempts !== undefined) return this.#attempts
    const entry = await this.#access.read(this.#key)
    this.#attempts = new Set(entry && this.#records.decode<string[]>(entry))
    return this.#attempts
  }

  async isEmpty(): Promise<boolean> {
    return (await this.#read()).size === 0
  }

  /** Holds the group back for an attempt, which is named by its job and the revision of its claim. */
  async add(id: string, revision: number, leaseMs: number): Promise<void> {
    const attempts = await this.#read()
    attempts.add(nameOf(id, revision))
    this.#ttlMs = leaseMs
  }

  async remove(id: string, revision: number): Promise<void> {
    const attempts = await this.#read()
    if (!attempts.has(nameOf(id, revision))) return
    this.#ttlMs ??= (await this.#records.kv.ttlMs(this.#key, this.#access.options)) ?? 0
    attempts.delete(nameOf(id, revision))
  }

  get writes(): BatchOperation[] {
    if (this.#ttlMs === undefined) return []
    if (this.#attempts!.size === 0 || this.#ttlMs < 1) return [{ delete: this.#key }]
    return [this.#records.put(this.#key, [...this.#attempts!], this.#ttlMs)]
  }
}
