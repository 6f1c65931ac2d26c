/** What the maintainer and the readers need to correct a failure. */
import { fromLatin1 } from '../base/bytes.js'
import { type Contribution, contributionOf, maxAmounts } from './contribution.js'
import type { Definition } from './definition.js'

/** The only failure that does not come from the function and the value alone. */
export const tooManySums = `Its group would have more than ${maxAmounts} sums: make the varying name a part of the group`

/** Resolves to the result of this process's function for the current value of a key, or to null if the key is gone. */
export async function tryAgain(
  definition: Definition,
  name: string,
  signal: AbortSignal,
): Promise<Contribution | null> {
  const entry = await definition.kv.get(fromLatin1(definition.format.encodedPrefix + name), { signal })
  return entry === undefined ? null : contributionOf(definition, entry)
}
