/**
 * ColdKeys are the data at which damage is aimed. They are rewritten before each damage and not touched otherwise, so a
 * node that has restarted reads them from its table files, where earlier versions may lie beneath the current ones.
 *
 * Invariants:
 * 1. Each key ends with a random string and each value starts with one, by which they are found in a file.
 * 2. Every state that a key has had is remembered, so an outdated response is told from one that nobody wrote.
 */
import type { KV } from '../../../src/index.js'
import type { SeededRandom } from '../../../src/testing/seeded-random.js'
import { absent, stateOf } from './load.js'

const prefix = 'cold/'
const count = 200
const markerLength = 16
const valueLength = 240

/** Removes the version and the revision from a state. */
const valueIn = (state: string): string => state.split(' ').at(-1)!

export interface ColdEntry {
  readonly key: string
  /** The end of the key. LevelDB stores its start only once for neighbouring keys. */
  readonly keyMarker: string
  readonly valueMarker: string
}

export class ColdKeys {
  readonly #random: SeededRandom
  /** The states of each key, oldest first. */
  readonly #states = new Map<string, string[]>()
  /** The keys that exist. */
  entries: readonly ColdEntry[] = []

  constructor(random: SeededRandom) {
    this.#random = random
    for (let at = 0; at < count; at++) this.#states.set(`${prefix}${at}/${this.#text(markerLength)}`, [absent])
  }

  #text(length: number): string {
    return String.fromCharCode(...Array.from({ length }, () => this.#random.integer(48, 122)))
  }

  /** Overwrites most keys and deletes the others. Returns the new state of each key. */
  async rewrite(kv: KV): Promise<Map<string, string>> {
    // LevelDB compresses only the blocks that shrink, and damage has different effects in the two kinds.
    const isCompressible = this.#random.chance(0.5)
    const values = [...this.#states.keys()].map((key) => {
      const value = this.#text(isCompressible ? markerLength : valueLength).padEnd(valueLength, '.')
      return { key, value: this.#random.chance(0.2) ? null : value }
    })
    await Promise.all(values.map(({ key, value }) => (value === null ? kv.delete(key) : kv.put(key, value))))
    this.entries = values.flatMap(({ key, value }) =>
      value === null ? [] : [{ key, keyMarker: key.slice(-markerLength), valueMarker: value.slice(0, markerLength) }],
    )
    const current = await this.#get(kv)
    for (const [key, state] of current) this.#states.get(key)!.push(state)
    return current
  }

  async #get(kv: KV): Promise<Map<string, string>> {
    const keys = [...this.#states.keys()]
    return new Map(await Promise.all(keys.map(async (key) => [key, stateOf(await kv.get(key))] as const)))
  }

  async #scan(kv: KV): Promise<Map<string, string>> {
    const found = new Map([...this.#states.keys()].map((key) => [key, absent]))
    for await (const entry of kv.scan({ prefix })) found.set(Buffer.from(entry.key).toString(), stateOf(entry))
    return found
  }

  /**
   * Reads every key with `get` and with a scan, and describes each response that shows a key as missing or in
   * another state. Throws if a response holds a key or a value that nobody wrote.
   */
  async findOutdated(kv: KV): Promise<string[]> {
    const outdated: string[] = []
    for (const read of this.#random.shuffle(['get', 'scan'])) {
      for (const [key, state] of await (read === 'get' ? this.#get(kv) : this.#scan(kv))) {
        const states = this.#states.get(key) ?? []
        if (state === states.at(-1)) continue
        const description = `${read} of ${key} returned "${state}" instead of "${states.at(-1)}"`
        // A replica that has lost its applied index repeats writes, which raises their versions.
        if (!states.map(valueIn).includes(valueIn(state)))
          throw new Error(`A value that nobody wrote was served: ${description}`)
        outdated.push(description)
      }
    }
    return outdated
  }
}
