/** Encodes and reads the failures of a generation. Each has a key of its own, so that they can be found quickly. */
import { asBuffer, fromLatin1 } from '../base/bytes.js'
import { KeyKind, totalsBaseOf } from '../view/stored-totals.js'
import { type Contribution, contributionOf, maxAmounts } from './contribution.js'
import type { Definition } from './definition.js'

export interface Failure {
  /** The key of the view, without its prefix. */
  readonly name: string
  readonly reason: string
}

/** The only failure that does not come from the function and the value alone. */
export const tooManySums = `Its group would have more than ${maxAmounts} sums: make the varying name a part of the group`

export const encodeFailure = ({ name, reason }: Failure): string => JSON.stringify([name, reason])

export async function* failuresOf(
  { kv, root }: Definition,
  generation: string,
  options: { readonly signal: AbortSignal; readonly limit?: number },
): AsyncGenerator<Failure, void, void> {
  const prefix = fromLatin1(totalsBaseOf(root, generation, KeyKind.failure))
  for await (const value of kv.values({ ...options, prefix })) {
    const [name, reason] = JSON.parse(asBuffer(value).toString()) as [string, string]
    yield { name, reason }
  }
}

/** Resolves to the result of this process's function for the current value of a key, or to null if the key is gone. */
export async function tryAgain(
  definition: Definition,
  name: string,
  signal: AbortSignal,
): Promise<Contribution | null> {
  const entry = await definition.kv.get(fromLatin1(definition.format.encodedPrefix + name), { signal })
  return entry === undefined ? null : contributionOf(definition, entry)
}
