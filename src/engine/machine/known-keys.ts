/**
 * KnownKeys: stretches of some shards of which it is known what keys may be in them. A short range there, or the first
 * page of a long one, is read by looking these up: the queue of a lock, a list that many ask for again and again. An
 * iterator of the database costs some twenty times a get, and waits for its turn between the writes; a range without a
 * tag needs one for each shard.
 *
 * Invariants:
 * 1. Each key that exists in a stretch is known, or was created since (created-keys.ts). One that is known may be gone.
 * 2. What is known is bounded, and so is the work of getting to know it: who reads somewhere else each time pays next
 *    to nothing.
 */
import { lowerBound } from '../../base/sorted-keys.js'
import type { StateStore } from '../storage/state/state-store.js'
import type { StateView } from '../storage/state/state-view.js'
import { RecordType, shardPrefix } from './records/records.js'
import type { ShardState } from './shard-states.js'

const maxStretches = 4
/** In a stretch. */
export const maxKnownKeys = 256
const maxKeyLength = 256
/** So many keys are found out on either side of a position … */
const exploredKeys = 32
/** … and so many changes in memory are looked at, deletions among them. */
const exploredChanges = 512
/** After a range that was known, so many that are not pass before the next exploration … */
const patience = 16
/** … and at most so many when nobody ever asks for what was found out. */
const mostPatience = 64
/** Where the keys of a shard begin in the store. */
const prefixLength = shardPrefix(0, RecordType.value).length

/** A range of keys, or what is left of it, in one direction. */
export interface KeyStretch {
  readonly gte: string
  readonly lt: string
}

export interface KnownKey {
  readonly name: string
  /** The same with its shard, as the store has it. */
  readonly key: string
}

interface Stretch extends KeyStretch {
  /** In the order of their names. */
  keys: KnownKey[]
  /** Of each shard the count of created keys up to which they are known. */
  readonly creations: number[]
}

/** What the store has under a key, by what users call it. */
export const knownKey = (key: string): KnownKey => ({ name: key.slice(prefixLength), key })
const nameOf = ({ name }: KnownKey): string => name

export class KnownKeys {
  readonly states: readonly ShardState[]
  readonly #store: StateStore
  /** What was asked for last comes first. */
  #stretches: Stretch[] = []
  #isExploring = false
  /** So many ranges pass before the next exploration, and as many before the one after that. */
  #patience = 0
  #nextPatience = 1

  constructor(store: StateStore, states: readonly ShardState[]) {
    this.#store = store
    this.states = states
  }

  /**
   * All keys that may be in a range, in order: of the whole range, or as far as they are known
   * from its beginning, or with `reverse` from its end. Null when that is not known.
   */
  in(
    { gte, lt }: KeyStretch,
    reverse: boolean,
  ): { readonly keys: readonly KnownKey[]; readonly isWhole: boolean } | null {
    const stretch = this.#stretches.find((each) =>
      reverse ? each.gte < lt && lt <= each.lt : each.gte <= gte && gte < each.lt,
    )
    if (stretch === undefined) return null
    this.#stretches = this.#stretches.filter((each) => each !== stretch)
    if (!this.#update(stretch)) return null
    this.#stretches.unshift(stretch)
    this.#patience = patience
    this.#nextPatience = 1
    const { keys } = stretch
    const first = lowerBound(keys, gte, nameOf)
    const found = keys.slice(first, lowerBound(keys, lt, nameOf, first))
    return { keys: reverse ? found.reverse() : found, isWhole: gte >= stretch.gte && lt <= stretch.lt }
  }

  /** Adds what was created since. Returns false when that is too much. */
  #update(stretch: Stretch): boolean {
    const { gte, lt, keys, creations } = stretch
    for (const [at, { shard, created }] of this.states.entries()) {
      if (created.count === creations[at]) continue
      const more = created.since(creations[at]!)
      if (more === null) return false
      creations[at] = created.count
      for (const name of more) {
        if (name < gte || name >= lt) continue
        const place = lowerBound(keys, name, nameOf)
        if (keys[place]?.name !== name)
          keys.splice(place, 0, { name, key: shardPrefix(shard, RecordType.value) + name })
      }
    }
    if (keys.length > maxKnownKeys) stretch.keys = keys.filter(({ key }) => this.#store.get(key) !== undefined)
    return stretch.keys.length <= maxKnownKeys
  }

  /** A stretch was read, of which these are all the keys, when so many had been created in each shard. */
  keep(stretch: KeyStretch, keys: KnownKey[], creations: number[]): void {
    if (keys.some(({ name }) => name.length > maxKeyLength)) return
    this.#stretches = [{ ...stretch, keys, creations }, ...this.#stretches.slice(0, maxStretches - 1)]
  }

  /** A short range of a single shard was read that is not known: finds out what is around it, if that may pay. */
  explore(position: string): void {
    if (this.#isExploring || this.#patience-- > 0) return
    this.#patience = this.#nextPatience
    this.#nextPatience = Math.min(2 * this.#nextPatience, mostPatience)
    this.#isExploring = true
    this.#lookAround(position)
      // Who reads there meets what is wrong with the database, too, and says it.
      .catch(() => {})
      .finally(() => {
        this.#isExploring = false
      })
  }

  async #lookAround(position: string): Promise<void> {
    const { shard, created } = this.states[0]!
    const creations = [created.count]
    const here = storedPosition(shard, position)
    const view = this.#store.view()
    try {
      const [before, behind] = await Promise.all([
        look(view, storedPosition(shard, ''), here, true),
        look(view, here, storedPosition(shard, endOfKeys), false),
      ])
      const stretch = {
        gte: before.last === null ? '' : before.last.name,
        lt: behind.last === null ? endOfKeys : `${behind.last.name}\0`,
      }
      this.keep(stretch, [...before.keys.reverse(), ...behind.keys], creations)
    } finally {
      await view.close()
    }
  }
}

/** Behind every key. */
export const endOfKeys = '\u0100'

/** A position among the keys of a shard, as a key of the store. `endOfKeys` is no byte, and must not get there. */
export function storedPosition(shard: number, position: string): string {
  if (position === endOfKeys) return shardPrefix(shard, RecordType.value + 1)
  return shardPrefix(shard, RecordType.value) + position
}

/** The next keys in a direction, and the last one up to which these are all; null when there are no more. */
async function look(
  view: StateView,
  gte: string,
  lt: string,
  reverse: boolean,
): Promise<{ readonly keys: KnownKey[]; readonly last: KnownKey | null }> {
  const changes = view.changes(gte, lt, { reverse, most: exploredChanges, countsDeletions: true })
  const isCut = changes.length === exploredChanges
  const cursor = view.read(gte, lt, changes, { reverse, firstEntries: exploredKeys, isCut, keysOnly: true })
  const keys: KnownKey[] = []
  while (keys.length < exploredKeys) {
    const found = await cursor.next()
    if (found === undefined) return { keys, last: cursor.isCut ? knownKey(changes.at(-1)![0]) : null }
    keys.push(knownKey(found.key))
  }
  return { keys, last: keys.at(-1)! }
}
