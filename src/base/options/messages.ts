/**
 * Builds the parts of error messages about invalid arguments: a description of the value that was passed, and the
 * option name that was probably intended. This code runs only after validation has failed.
 */
import { types } from 'node:util'

/** Describes a value in a few words. It never prints the whole content, which may be large or secret. */
export function describe(value: unknown): string {
  if (value === null || value === undefined) return String(value)
  // A string this long may be a secret that was passed to the wrong option.
  if (typeof value === 'string')
    return value.length >= 32 ? `a string of ${value.length} characters` : JSON.stringify(value)
  if (typeof value === 'number' || typeof value === 'boolean') return String(value)
  if (types.isGeneratorFunction(value)) return 'a generator function'
  if (typeof value !== 'object') return typeof value === 'bigint' ? `the bigint ${value}` : `a ${typeof value}`
  if (Array.isArray(value)) return 'an array'
  const { name } = (value as { constructor?: { name?: unknown } }).constructor ?? {}
  return typeof name === 'string' && name !== '' && name !== 'Object' ? `an object of class ${name}` : 'an object'
}

/** The names that other packages use for our options. */
const aliases: Readonly<Record<string, readonly string[]>> = {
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
  fence: ['guard', 'handle'],
  cursor: ['since', 'resume', 'resumeAfter', 'startRevision'],
  location: ['path', 'dir', 'directory', 'folder', 'dataDir', 'file'],
  listen: ['port', 'host', 'address', 'bind'],
  seeds: ['peers', 'join', 'nodes', 'hosts', 'endpoints', 'members', 'url'],
  id: ['nodeId', 'jobId'],
  retryAfterMs: ['backoff'],
  cron: ['pattern'],
  timezone: ['tz'],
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

/**
 * Returns the name that was probably intended. It tries a name that differs only in its unit suffix, then an alias from
 * another package, then the closest name by edit distance.
 */
export function likelyName(input: string, names: readonly string[]): string | undefined {
  const stem = withoutUnit(input)
  const byUnit = names.find((name) => withoutUnit(name) === stem)
  const byAlias = () =>
    names.find(
      (name) =>
        Object.hasOwn(aliases, name) && aliases[name]!.some((other) => other.toLowerCase() === input.toLowerCase()),
    )
  return byUnit ?? byAlias() ?? nearest(input, names)
}

function withoutUnit(name: string): string {
  return name
    .replace(/(?:_?(?:ms|millis|milliseconds|seconds|secs|bytes))$/i, '')
    .replaceAll(/[-_]/g, '')
    .toLowerCase()
}

function nearest(input: string, names: readonly string[]): string | undefined {
  // Allow edits to a third of the name, but no more than three.
  let minEdits = Math.min(3, Math.floor(input.length / 3)) + 1
  let found: string | undefined
  for (const name of names) {
    if (Math.abs(name.length - input.length) >= minEdits) continue
    const edits = editDistance(input.toLowerCase(), name.toLowerCase())
    if (edits >= minEdits) continue
    minEdits = edits
    found = name
  }
  return found
}

/** The edit distance, counting insertions, deletions, substitutions and swaps of adjacent letters. */
function editDistance(left: string, right: string): number {
  let secondLastRow: number[] = []
  let lastRow = Array.from({ length: right.length + 1 }, (_, column) => column)
  for (let row = 1; row <= left.length; row++) {
    const edits = [row]
    for (let column = 1; column <= right.length; column++) {
      const isSame = left[row - 1] === right[column - 1]
      let minEdits = Math.min(lastRow[column]! + 1, edits[column - 1]! + 1, lastRow[column - 1]! + (isSame ? 0 : 1))
      if (row > 1 && column > 1 && left[row - 1] === right[column - 2] && left[row - 2] === right[column - 1])
        minEdits = Math.min(minEdits, secondLastRow[column - 2]! + 1)
      edits.push(minEdits)
    }
    secondLastRow = lastRow
    lastRow = edits
  }
  return lastRow[right.length]!
}
