/**
 * The keys and the request distributions of YCSB's core workloads.
 *
 * Sources: Cooper et al., "Benchmarking Cloud Serving Systems with YCSB" (2010), section 5.3, and for the Zipfian
 * generator Gray et al., "Quickly Generating Billion-Record Synthetic Databases" (1994), section 3.
 */

/** Returns a uniformly distributed number in [0, 1). */
export type Random = () => number

/** The skew: the item of rank `r`, counted from 1, is chosen with a probability proportional to `1 / r ** theta`. */
export const theta = 0.99
/** The scrambled generator draws from this many items, so that its skew does not depend on the number of records. */
const scrambledItems = 1e10
/** The number of terms of the zeta sum that are added one by one. The rest is approximated by an integral. */
const exactTerms = 1000

/** Returns the magnitude of the 64-bit FNV-1a hash of a number's eight bytes, least significant first. */
export function hashOf(number: number): bigint {
  let rest = BigInt(number)
  let hash = 0xcbf2_9ce4_8422_2325n
  for (let count = 0; count < 8; count++) {
    hash = BigInt.asIntN(64, (hash ^ (rest & 0xffn)) * 0x100_0000_01b3n)
    rest >>= 8n
  }
  return hash < 0n ? -hash : hash
}

/** Returns the key of a record. Because of the hash, consecutive records are scattered over the key space. */
export function keyOf(record: number): string {
  return `user${hashOf(record)}`
}

let exactSum = 0
for (let rank = 1; rank <= exactTerms; rank++) exactSum += rank ** -theta

/** Returns the sum of `1 / rank ** theta` over the ranks from 1 to `items`, to about nine digits. */
export function zeta(items: number): number {
  if (items < exactTerms) {
    let sum = 0
    for (let rank = 1; rank <= items; rank++) sum += rank ** -theta
    return sum
  }
  const antiderivative = (rank: number) => (rank + 0.5) ** (1 - theta) / (1 - theta)
  return exactSum + antiderivative(items) - antiderivative(exactTerms)
}

/** Returns a generator of ranks from 0, the most popular, to `items - 1`. */
export function zipfian(items: number, random: Random): () => number {
  const sum = zeta(items)
  const sumOfTwo = zeta(2)
  const eta = (1 - (2 / items) ** (1 - theta)) / (1 - sumOfTwo / sum)
  return () => {
    const uniform = random()
    if (uniform * sum < 1) return 0
    if (uniform * sum < sumOfTwo) return 1
    return Math.min(items - 1, Math.floor(items * (eta * uniform - eta + 1) ** (1 / (1 - theta))))
  }
}

/** Returns a generator of record numbers whose popular records are scattered over all `records`. */
export function scrambledZipfian(records: number, random: Random): () => number {
  const nextRank = zipfian(scrambledItems, random)
  const modulus = BigInt(records)
  return () => Number(hashOf(nextRank()) % modulus)
}

/** Returns a generator of record numbers in which the newest of the `countRecords()` records is the most popular. */
export function latest(countRecords: () => number, random: Random): () => number {
  let records = 0
  let nextRank = () => 0
  return () => {
    if (records !== countRecords()) {
      records = countRecords()
      nextRank = zipfian(records, random)
    }
    return records - 1 - nextRank()
  }
}
