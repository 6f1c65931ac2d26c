/**
 * What messages about wrong arguments say: what came, and what was probably meant. Only ever called when something is
 * wrong.
 */

/** A value in a few words; never its whole content, which may be large or secret. */
export function describe(value: unknown): string {
  if (value === null || value === undefined) return String(value)
  // From this length on it may be a secret in the wrong place.
  if (typeof value === 'string')
    return value.length >= 32 ? `a string of ${value.length} characters` : JSON.stringify(value)
  if (typeof value === 'number' || typeof value === 'boolean') return String(value)
  if (typeof value !== 'object') return typeof value === 'bigint' ? `the bigint ${value}` : `a ${typeof value}`
  if (Array.isArray(value)) return 'an array'
  const { name } = (value as { constructor?: { name?: unknown } }).constructor ?? {}
  return typeof name === 'string' && name !== '' && name !== 'Object' ? `an object of class ${name}` : 'an object'
}

/** What other packages call our options. */
const otherNames: Readonly<Record<string, readonly string[]>> = {
  ttlMs: ['ttl', 'ttlSeconds', 'expires', 'expiresIn', 'expire', 'ex', 'px', 'maxAge', 'expiry'],
  timeoutMs: ['timeout', 'deadline', 'deadlineMs', 'wait', 'waitMs'],
  signal: ['abortSignal', 'abort', 'controller', 'abortController'],
  ifVersion: ['version', 'expectedVersion', 'prevVersion', 'cas'],
  ifRevision: ['revision', 'expectedRevision', 'prevRevision', 'modRevision', 'ifMatch', 'etag'],
  prefix: ['startsWith', 'keyPrefix'],
  gte: ['start', 'from', 'min'],
  lt: ['end', 'to', 'until', 'max'],
  limit: ['count', 'take', 'top'],
  reverse: ['desc', 'descending', 'backwards'],
  keysOnly: ['values', 'withoutValues'],
  cursor: ['since', 'resume', 'resumeAfter', 'startRevision'],
  location: ['path', 'dir', 'directory', 'folder', 'dataDir', 'file'],
  listen: ['port', 'host', 'address', 'bind'],
  seeds: ['peers', 'join', 'nodes', 'hosts', 'endpoints'],
  id: ['nodeId'],
  workers: ['threads', 'concurrency'],
  reducers: ['partitions', 'parts'],
  maxAttempts: ['retries', 'attempts', 'maxRetries'],
  combine: ['combiner'],
  partition: ['partitioner'],
  overwrite: ['force', 'replace'],
  if: ['compare', 'when', 'conditions'],
  then: ['success', 'operations', 'ops'],
  else: ['failure', 'otherwise'],
}

/** The name that was probably meant: one that lacks its unit, one that others use, or the nearest by edits. */
export function likelyName(given: string, names: readonly string[]): string | undefined {
  const plain = withoutUnit(given)
  const byUnit = names.find((name) => withoutUnit(name) === plain)
  const byOthers = () =>
    names.find(
      (name) =>
        Object.hasOwn(otherNames, name) &&
        otherNames[name]!.some((other) => other.toLowerCase() === given.toLowerCase()),
    )
  return byUnit ?? byOthers() ?? nearest(given, names)
}

function withoutUnit(name: string): string {
  return name
    .replace(/(?:_?(?:ms|millis|milliseconds|seconds|secs|bytes))$/i, '')
    .replaceAll(/[-_]/g, '')
    .toLowerCase()
}

function nearest(given: string, names: readonly string[]): string | undefined {
  // A third of a name may be wrong; of a longer one three letters.
  let least = Math.min(3, Math.floor(given.length / 3)) + 1
  let found: string | undefined
  for (const name of names) {
    if (Math.abs(name.length - given.length) >= least) continue
    const edits = editsBetween(given.toLowerCase(), name.toLowerCase())
    if (edits >= least) continue
    least = edits
    found = name
  }
  return found
}

/** Letters put in, left out, changed, or swapped with their neighbour. */
function editsBetween(left: string, right: string): number {
  let beforeLast: number[] = []
  let last = Array.from({ length: right.length + 1 }, (_, at) => at)
  for (let row = 1; row <= left.length; row++) {
    const edits = [row]
    for (let column = 1; column <= right.length; column++) {
      const isSame = left[row - 1] === right[column - 1]
      let least = Math.min(last[column]! + 1, edits[column - 1]! + 1, last[column - 1]! + (isSame ? 0 : 1))
      if (row > 1 && column > 1 && left[row - 1] === right[column - 2] && left[row - 2] === right[column - 1])
        least = Math.min(least, beforeLast[column - 2]! + 1)
      edits.push(least)
    }
    beforeLast = last
    last = edits
  }
  return last[right.length]!
}
