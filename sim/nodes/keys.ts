/** The keys of the plain workload. Plans refer to them by number. */

/** Each multiple of `keysPerTag` starts a range of key numbers that share a tag, and therefore a shard. */
export const keysPerTag = 1000
/** The first number of the keys that are mostly used as counters. */
export const countersFrom = 1_000_000
export const tags = 3
export const keysOfTag = 4
export const counters = 2

/** Returns the numbers of all keys in a plan that has `plain` untagged keys. The counters come last. */
export function keyNumbers(plain: number): number[] {
  const numbers = Array.from({ length: plain }, (_, number) => number)
  for (let tag = 1; tag <= tags; tag++)
    for (let member = 0; member < keysOfTag; member++) numbers.push(tag * keysPerTag + member)
  for (let counter = 0; counter < counters; counter++) numbers.push(countersFrom + counter)
  return numbers
}

/** Returns the name of a plain key, a tagged key or a counter, depending on its number. */
export function keyName(number: number): string {
  if (number >= countersFrom) return `counter-${number - countersFrom}`
  return number < keysPerTag ? `key-${number}` : `{tag-${Math.floor(number / keysPerTag)}}-${number % keysPerTag}`
}

/** Returns the common prefix of the keys that share this key's tag. */
export function keyPrefix(number: number): string {
  return `{tag-${Math.floor(number / keysPerTag)}}`
}
