/**
 * Compares a process's function with the stored contributions of a function that may differ.
 *
 * Invariants:
 * 1. Only results for the same bytes are compared, so a check needs neither a maintainer nor a snapshot.
 * 2. A function may differ by correcting a failure. A failed value does not count as checked, because a maintainer can
 *    count it later without any write to the view.
 */
import { fromLatin1, toLatin1 } from '../base/bytes.js'
import { RefusedError } from '../base/errors.js'
import type { KeyValue, WaitOptions, WatchChange } from '../kv/kv.js'
import { chunksOf, forEachChunk } from '../view/chunks.js'
import { KeyKind, totalsBaseOf } from '../view/stored-totals.js'
import {
  type Contribution,
  contributionOf,
  decodeContribution,
  describeSource,
  hasSameEffect,
  relativeNameOf,
  slotOf,
} from './contribution.js'
import { type Definition, subjectOf } from './definition.js'

const bytesPerChunk = 512 * 1024
const entryOverheadBytes = 512
const keysPerChunk = 1000

export interface CheckOptions {
  readonly definition: Definition
  readonly generation: string
  readonly wait: WaitOptions
  readonly onProgress?: () => void
}

/**
 * Checks the values of the view that are counted, or the first `limit` of them, and resolves to whether none has failed.
 * Rejects with RefusedError `TOTALS_MISMATCH`.
 */
export async function checkValues(options: CheckOptions, limit?: number): Promise<boolean> {
  const { definition, wait } = options
  let isComplete = true
  const check = async (entry: KeyValue) => {
    const stored = await readContribution(options, entry.key)
    if (stored?.kind === 'failed') isComplete = false
    else if (stored !== undefined) compare(definition, entry.key, stored, contributionOf(definition, entry))
  }
  const entries = definition.kv.scan({ ...wait, prefix: definition.format.prefix, limit })
  const chunks = chunksOf(entries, bytesPerChunk, ({ value }) => value.length + entryOverheadBytes)
  await forEachChunk(chunks, (chunk) => Promise.all(chunk.map(check)))
  return isComplete
}

/**
 * Holds this process's results for the changes that it has not checked yet. Reading a key again would not do, because
 * one that changes all the time never has the value that is counted.
 */
export class UncheckedChanges {
  size = 0
  readonly #options: CheckOptions
  /** The results for each key in the order of its changes. That of a deletion is undefined. */
  readonly #results = new Map<string, (Contribution | undefined)[]>()

  constructor(options: CheckOptions) {
    this.#options = options
  }

  add(change: WatchChange): void {
    const result = change.type === 'put' ? contributionOf(this.#options.definition, change) : undefined
    this.#results.getOrInsertComputed(toLatin1(change.key), () => []).push(result)
    this.size++
  }

  /** Checks the changes that are counted. `sync` resolves when all changes before its call have been added. */
  async check(sync: () => Promise<unknown>): Promise<void> {
    const all = [...this.#results.keys()]
    for (let first = 0; first < all.length; first += keysPerChunk) {
      const names = all.slice(first, first + keysPerChunk)
      const stored = await Promise.all(names.map((name) => readContribution(this.#options, fromLatin1(name))))
      const ahead = [...names.keys()].filter((at) => !this.#settle(names[at]!, stored[at]))
      if (ahead.length > 0) await sync()
      for (const at of ahead) this.#settle(names[at]!, stored[at])
    }
  }

  /** Checks the change that has this contribution, and forgets those up to it. Returns whether there is one. */
  #settle(name: string, stored: Contribution | undefined): boolean {
    if (stored?.kind === 'failed') return true
    const results = this.#results.get(name)!
    const at = results.findIndex((own) => own?.checksum === stored?.checksum)
    if (at < 0) return false
    if (stored !== undefined) compare(this.#options.definition, fromLatin1(name), stored, results[at]!)
    this.size -= results.splice(0, at + 1).length
    if (results.length === 0) this.#results.delete(name)
    return true
  }
}

async function readContribution(options: CheckOptions, key: Uint8Array): Promise<Contribution | undefined> {
  const { definition, generation, wait, onProgress } = options
  const base = totalsBaseOf(definition.root, generation, KeyKind.contribution)
  const found = await definition.kv.get(fromLatin1(base + slotOf(relativeNameOf(definition, key))), wait)
  onProgress?.()
  return found && decodeContribution(found.value)
}

function compare(definition: Definition, key: Uint8Array, stored: Contribution, own: Contribution): void {
  if (stored.checksum !== own.checksum || hasSameEffect(stored, own)) return
  const difference = own.kind === 'failed' ? `fails (${own.reason})` : 'returns something else'
  throw new RefusedError(
    'TOTALS_MISMATCH',
    `The ${subjectOf(definition)} have been counted with another function: for the key ${describeSource(definition, key)}, this one ${difference}. Give the totals a new name, or call \`view.dropTotals(${JSON.stringify(definition.name)})\` first`,
  )
}
