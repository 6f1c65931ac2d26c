/**
 * Computes the version of a job: a hash of its module, and of the files that it imports by a relative path. A built-in
 * job has the version of this package. The protocol version is part of the hash, so that a run never combines tasks that
 * have read their input by the rules of different releases.
 *
 * Invariant: the version depends on the content of the files, but not on where they are or on their line endings.
 */
import { createHash } from 'node:crypto'
import { readFile } from 'node:fs/promises'
import { moduleUrl, packageFileUrl } from '../../base/package-files.js'
import { protocol } from '../../base/protocol.js'

/** A match in a comment or a string is harmless: it adds a file to the hash. */
const relativeImport = /\b(?:from|import|require)[\s(]*['"](\.\.?\/[^'"\n]*)['"]/g
const suffixes = ['', '.js', '.ts', '/index.js', '/index.ts']

interface SourceFile {
  readonly digest: Buffer
  readonly imports: readonly string[]
}

/** Each file as it was first read, by URL. */
export type SourceCache = Map<string, Promise<SourceFile | undefined>>

export async function versionOf(name: string, url: string, cache: SourceCache = new Map()): Promise<string> {
  const hash = createHash('sha256').update(`${protocol.latest} ${url.startsWith('file:') ? new URL(url).search : url}`)
  const urls = new Set([url])
  // The loop also visits the URLs that it adds, each of them once.
  for (const each of urls) {
    const file = await cache.getOrInsertComputed(each, () => readSource(each))
    hash.update(file?.digest ?? '')
    for (const imported of file?.imports ?? []) urls.add(imported)
  }
  return `${name}@${hash.digest('hex').slice(0, 16)}`
}

async function readSource(url: string): Promise<SourceFile | undefined> {
  const isInThisPackage = url.startsWith(new URL('..', moduleUrl('mapreduce/index')).href)
  const candidates = isInThisPackage
    ? [packageFileUrl('package.json').href]
    : [...suffixes.map((suffix) => url + suffix), url.replace(/js$/, 'ts')]
  for (const candidate of candidates) {
    // If the job needs a file that cannot be read, loading it reports that.
    const text = await readFile(new URL(candidate), 'utf8').catch(() => undefined)
    if (text === undefined) continue
    const imports = [...text.matchAll(relativeImport)].map(([, path]) => new URL(path!, candidate).href)
    return { digest: createHash('sha256').update(text.replaceAll('\r\n', '\n')).digest(), imports }
  }
  return undefined
}
