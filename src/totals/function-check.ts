/**
 * Compares a process's function with the stored contributions of a function that has another text.
 *
 * Invariant: only results for the same bytes are compared, so a check needs neither a maintainer nor a snapshot.
 */
import { fromLatin1 } from '../base/bytes.js'
import { RefusedError } from '../base/errors.js'
import type { KeyValue } from '../kv/kv.js'
import { chunksOf, forEachChunk } from '../view/chunks.js'
import { KeyKind, totalsBaseOf } from '../view/stored-totals.js'
import {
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
/** The values of these keys are read together, whatever their size. */
const keysPerChunk = 100

export interface CheckOptions {
  readonly definition: Definition
  readonly generation: string
  readonly signal: AbortSignal
  readonly onProgress: () => void
}

/** Checks every value of the view. Rejects with RefusedError `TOTALS_MISMATCH`. */
export async function checkAllValues(options: CheckOptions): Promise<void> {
  const { definition, signal } = options
  const entries = definition.kv.scan({ prefix: definition.format.prefix, signal })
  const chunks = chunksOf(entries, bytesPerChunk, ({ value }) => value.length + entryOverheadBytes)
  await forEachChunk(chunks, (chunk) => Promise.all(chunk.map((entry) => checkValue(options, entry))))
}

/** Checks the values of some keys, and removes the keys from the set, except those whose values are not counted yet. */
export async function checkKeys(options: CheckOptions, names: Set<string>): Promise<void> {
  const { definition, signal } = options
  const check = async (name: string) => {
    // A change during the check adds the key again.
    names.delete(name)
    let isChecked = false
    try {
      const entry = await definition.kv.get(fromLatin1(name), { signal })
      isChecked = entry === undefined || (await checkValue(options, entry))
    } finally {
      if (!isChecked) names.add(name)
    }
  }
  const all = [...names]
  for (let at = 0; at < all.length; at += keysPerChunk) await Promise.all(all.slice(at, at + keysPerChunk).map(check))
}

/** Resolves to false if the stored contribution is that of another value. */
async function checkValue(
  { definition, generation, signal, onProgress }: CheckOptions,
  entry: KeyValue,
): Promise<boolean> {
  const { kv, root, name } = definition
  const slot = totalsBaseOf(root, generation, KeyKind.contribution) + slotOf(relativeNameOf(definition, entry.key))
  const found = await kv.get(fromLatin1(slot), { signal })
  onProgress()
  const [stored, own] = [found && decodeContribution(found.value), contributionOf(definition, entry)]
  if (stored?.checksum !== own.checksum) return false
  // A function may differ by correcting a failure.
  if (stored.kind === 'failed' || hasSameEffect(stored, own)) return true
  const difference = own.kind === 'failed' ? `fails (${own.reason})` : 'returns something else'
  throw new RefusedError(
    'TOTALS_MISMATCH',
    `The ${subjectOf(definition)} were built with another function: for the key ${describeSource(definition, entry.key)}, this one ${difference}. Give the totals a new name, or call \`view.dropTotals(${JSON.stringify(name)})\` first`,
  )
}
