/**
 * Checks the bounds of a deletion in a view whose keys have parts. Parts sort by their type first, so a bound of another
 * type than the keys covers all of them, whatever their values.
 *
 * Invariant: a part is compared only with the keys in the range that have the bound's earlier parts.
 */
import { fromLatin1 } from '../base/bytes.js'
import { InvalidArgumentError } from '../base/errors.js'
import type { KV, WaitOptions } from '../kv/kv.js'
import type { ViewFormat } from './format.js'
import { type Bounds, encodeParts, rangeOfParts, typeOfPart } from './key-parts.js'

/** Throws InvalidArgumentError if the range has a key with a part of another type than that part of a bound. */
export async function checkCoveredTypes(
  kv: Pick<KV, 'keys'>,
  format: ViewFormat<unknown, unknown>,
  options: Bounds & WaitOptions,
): Promise<void> {
  const { signal, timeoutMs } = options
  const range = rangeOfParts(options)
  const keyOf = (encoded: string) => fromLatin1(format.encodedPrefix + encoded)
  for (const bound of ['gt', 'gte', 'lt', 'lte'] as const) {
    const parts: unknown[] = [options[bound] ?? []].flat()
    for (const [at, part] of parts.entries()) {
      const leading = encodeParts(parts.slice(0, at))
      const type = typeOfPart(part)
      for (const others of [
        { gte: `${leading}\x01`, lt: leading + type.gte },
        { gte: leading + type.lt, lt: `${leading}\xff` },
      ]) {
        const gte = [others.gte, range.gte].sort()[1]!
        const lt = [others.lt, range.lt].sort()[0]!
        if (gte >= lt) continue
        for await (const key of kv.keys({ gte: keyOf(gte), lt: keyOf(lt), limit: 1, signal, timeoutMs }))
          throw new InvalidArgumentError(
            `Part ${at + 1} of \`${bound}\` is a ${type.name}, but the range includes the key ${format.describeKey(key)}, which has a ${typeOfPart((format.relativeKey(key) as unknown[])[at]).name} there. They are not compared by value, so nothing was deleted: convert the bound`,
          )
      }
    }
  }
}
