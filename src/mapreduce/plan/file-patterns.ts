/**
 * Expands a glob pattern as bash does with `globstar` and `extglob`. Libraries expand the braces and match single
 * names. The directories are walked here, because glob libraries treat a directory that cannot be read as empty.
 *
 * Invariants:
 * 1. A directory that may hold matches and cannot be read is an error.
 * 2. The part of a pattern before its first wildcard names a path, which must exist for every alternative in braces.
 * 3. Wildcards do not match hidden files, bookkeeping such as `_SUCCESS`, pipes or devices.
 */
import { dirname, join, normalize, sep } from 'node:path'
import { expand } from 'brace-expansion'
import { GLOBSTAR, Minimatch } from 'minimatch'
import { InvalidArgumentError } from '../../base/errors.js'
import { TimeSlice } from '../util/time-slice.js'
import { isInside, isMissing, unreadable } from './file-access.js'
import type { DirectoryEntry, FileSystem } from './file-system.js'

const maxAlternatives = 100_000

/** The part of a pattern between two slashes: a literal name, `**`, or a test for names. */
type Segment = string | typeof GLOBSTAR | Wildcard

interface Wildcard {
  /** Every matching name begins with it. */
  readonly start: string
  readonly isMatch: (name: string) => boolean
}

/**
 * Returns the files and directories that match a pattern, each once and in no particular order.
 * @throws InvalidArgumentError `INPUT_UNREADABLE`
 */
export async function matchPattern(path: string, signal: AbortSignal | undefined, fs: FileSystem): Promise<string[]> {
  const pattern = path.replaceAll(sep, '/')
  let search = await new Search(path, signal, fs).run('', pattern)
  // A directory may have special characters in its own name, as in `Photos [2024]/*.jpg`.
  for (
    let end = pattern.lastIndexOf('/');
    search.matches.size === 0 && end > 0;
    end = pattern.lastIndexOf('/', end - 1)
  ) {
    const directory = pattern.slice(0, end + 1)
    if (!/[*?[{(\\]/.test(directory) || !(await isDirectory(fs, directory))) continue
    search = await new Search(path, signal, fs).run(directory, pattern.slice(end + 1))
    break
  }
  if (search.matches.size === 0) throw new InvalidArgumentError(`No file matches ${path}`, 'INPUT_UNREADABLE')
  if (search.missing !== undefined)
    throw new InvalidArgumentError(
      `The pattern ${path} names ${search.missing}, which does not exist. To allow gaps, put a * after the braces`,
      'INPUT_UNREADABLE',
    )
  return search.withoutRedundantLinks()
}

class Search {
  readonly matches = new Set<string>()
  /** The first path that the pattern names without a wildcard, and that does not exist. */
  missing: string | undefined
  /** The directories that are read completely. */
  readonly #directories = new Set<string>()
  /** The links to directories that a wildcard at the end of the pattern has matched. */
  readonly #links = new Set<string>()
  /** Alternatives in braces often search the same directories. */
  readonly #listings = new Map<string, DirectoryEntry[]>()
  readonly #slice = new TimeSlice()
  readonly #pattern: string
  readonly #signal: AbortSignal | undefined
  readonly #fs: FileSystem
  #wantsBookkeeping = false

  constructor(pattern: string, signal: AbortSignal | undefined, fs: FileSystem) {
    this.#fs = fs
    this.#pattern = pattern
    this.#signal = signal
  }

  /** Matches `pattern` below `directory`, which is empty or ends with a slash. */
  async run(directory: string, pattern: string): Promise<this> {
    // The library removes one level of backslashes, and an escaped backslash must still be escaped afterwards.
    const alternatives = expand(pattern.replaceAll('\\\\', '\\\\\\\\'), {
      max: maxAlternatives + 1,
      maxLength: (maxAlternatives + 1) * (pattern.length + 64),
    })
    if (alternatives.length > maxAlternatives)
      throw new InvalidArgumentError(
        `The braces in ${this.#pattern} have more than ${maxAlternatives} alternatives: use a wildcard instead`,
        'INPUT_UNREADABLE',
      )
    for (const alternative of alternatives) {
      const names = alternative.replace(/(?<=^|\/)\*\*\/\*$/, '**').split('/')
      const segments = names.map(parseSegment)
      const wildcard = segments.findIndex((segment) => typeof segment !== 'string')
      this.#wantsBookkeeping = names.slice(wildcard).some((name) => name.startsWith('_'))
      const named = directory + (wildcard < 0 ? segments : [...segments.slice(0, wildcard), '']).join('/')
      if (!(await exists(this.#fs, named || '.'))) this.missing ??= named
      else await this.#match(named, wildcard < 0 ? [] : segments.slice(wildcard))
    }
    return this
  }

  /** Returns the matches, except for links to a directory that is itself a match or that contains the link. */
  async withoutRedundantLinks(): Promise<string[]> {
    if (this.#links.size === 0) return [...this.matches]
    const targets = new Set<string>()
    for (const directory of this.#directories) targets.add(await realPathOf(this.#fs, directory))
    for (const link of this.#links)
      if (targets.has(await realPathOf(this.#fs, link)) || (await isLoop(this.#fs, link))) this.matches.delete(link)
    return [...this.matches]
  }

  /** Matches the remaining segments below `path`, which is empty or ends with a slash unless no segment remains. */
  async #match(path: string, [segment, ...rest]: readonly Segment[]): Promise<void> {
    if (segment === undefined) this.matches.add(await simplified(this.#fs, path))
    else if (typeof segment === 'string') {
      if (rest.length > 0) await this.#match(`${path}${segment}/`, rest)
      else if (await exists(this.#fs, path + segment)) await this.#match(path + segment, rest)
    } else if (segment !== GLOBSTAR) {
      for await (const entry of this.#entries(path, segment))
        if (rest.length === 0) await this.#add(path + entry.name, entry)
        else if (entry.isDirectory() || entry.isSymbolicLink()) await this.#match(`${path}${entry.name}/`, rest)
    } else {
      if (rest.length > 0) await this.#match(path, rest)
      for await (const entry of this.#entries(path, visible)) {
        const child = `${path}${entry.name}/`
        if (entry.isDirectory()) {
          // At the end of a pattern, the files inside stand for the directory, so that it is not listed again.
          if (rest.length === 0) this.#directories.add(child)
          await this.#match(child, [segment, ...rest])
        } else if (rest.length === 0) await this.#add(path + entry.name, entry)
        // As in bash, `**` may end at a link, but does not continue through it.
        else if (entry.isSymbolicLink() && (await isDirectory(this.#fs, child)) && !(await isLoop(this.#fs, child)))
          await this.#match(child, rest)
      }
    }
  }

  async #add(path: string, entry: DirectoryEntry): Promise<void> {
    if (!entry.isFile() && !entry.isDirectory() && !entry.isSymbolicLink()) return
    const match = await simplified(this.#fs, path)
    this.matches.add(match)
    if (entry.isDirectory()) this.#directories.add(match)
    else if (entry.isSymbolicLink() && (await isDirectory(this.#fs, match))) this.#links.add(match)
  }

  async *#entries(path: string, { start, isMatch }: Wildcard): AsyncGenerator<DirectoryEntry> {
    const isPartial = start !== '' && this.#fs.listStartingWith !== undefined
    let entries = this.#listings.get(path)
    if (entries === undefined) {
      entries = []
      try {
        if (isPartial) entries = await this.#fs.listStartingWith!(path, start)
        else for await (const entry of await this.#fs.opendir(path || '.', { bufferSize: 2000 })) entries.push(entry)
      } catch (cause) {
        if (!isMissing(path, cause)) unreadable(path || '.', cause)
      }
      if (!isPartial) this.#listings.set(path, entries)
    }
    for (const entry of entries) {
      if (this.#slice.isExpired) await this.#slice.next()
      this.#signal?.throwIfAborted()
      if ((this.#wantsBookkeeping || !entry.name.startsWith('_')) && isMatch(entry.name)) yield entry
    }
  }
}

const visible: Wildcard = { start: '', isMatch: (name) => !name.startsWith('.') }

/** The characters that take two UTF-16 code units, such as emoji. */
const wideCharacters = /[\u{10000}-\u{10ffff}]/gu

function parseSegment(text: string): Segment {
  if (!/[*?[(\\]/.test(text)) return text
  // The library matches code units, so each wide character is replaced with one from the private use area.
  const wide: readonly string[] = text.match(wideCharacters) ?? []
  const narrowed = (name: string): string =>
    name.replace(wideCharacters, (character) => String.fromCharCode(0xf001 + wide.indexOf(character)))
  // `(a|b)` is how zsh writes `@(a|b)`.
  const glob = narrowed(text).replace(/(?<![\\?*+@!])\((?=[^()]*\|[^()]*\))/g, '@(')
  const options = { nobrace: true, nocomment: true, nonegate: true, platform: 'linux' } as const
  const parsed = new Minimatch(glob, options).set[0]?.[0] ?? text
  const start = text.slice(0, text.search(/[*?[(\\]|[+@!]\(/))
  if (typeof parsed === 'object') return { start, isMatch: (name) => parsed.test(narrowed(name)) }
  if (parsed === GLOBSTAR) return parsed
  // The library also simplifies a class of one character, as in `[a]`, to a literal. It remains a wildcard.
  return /(?<!\\)\[.+\]/.test(text)
    ? { start, isMatch: (name) => narrowed(name) === parsed }
    : text.replace(/\\(.)/gs, '$1')
}

/** Normalizes a path, unless a `..` after a link would then lead elsewhere. */
async function simplified(fs: FileSystem, path: string): Promise<string> {
  const normal = normalize(path)
  const end = `/${path}/`.lastIndexOf('/../') + 2
  if (end < 2) return normal
  const parent = await realPathOf(fs, path.slice(0, end))
  const isSame = parent === (await fs.realpath(normalize(path.slice(0, end))).catch(() => undefined))
  return isSame ? normal : join(parent, path.slice(end))
}

function exists(fs: FileSystem, path: string): Promise<boolean> {
  return fs.lstat(path).then(
    () => true,
    (cause) => (isMissing(path, cause) ? false : unreadable(path, cause)),
  )
}

function isDirectory(fs: FileSystem, path: string): Promise<boolean> {
  return fs.stat(path).then(
    (stats) => stats.isDirectory(),
    (cause) => (isMissing(path, cause) ? false : unreadable(path, cause)),
  )
}

function realPathOf(fs: FileSystem, path: string): Promise<string> {
  return fs.realpath(path).catch((cause) => unreadable(path, cause))
}

/** Whether a link leads to a directory that contains the link. */
async function isLoop(fs: FileSystem, link: string): Promise<boolean> {
  return isInside(await realPathOf(fs, link), await realPathOf(fs, dirname(link)))
}
