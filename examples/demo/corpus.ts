/**
 * Collects the demo's input: every Markdown, licence and `.d.ts` file of the installed packages, or the files and
 * directories that the user names.
 *
 * 1. No file is dropped silently: `skipped` lists those that were left out.
 * 2. A file that is too large for one value becomes several documents, split at line ends so that words stay intact.
 * 3. The order, and therefore every key, is the same in each run.
 */
import { readdir, readFile, realpath, stat } from 'node:fs/promises'
import { basename, join, relative } from 'node:path'

/** One value to store, with the file's path as its key. */
export interface Document {
  readonly key: string
  readonly value: Uint8Array
}

export interface Corpus {
  readonly documents: readonly Document[]
  readonly files: number
  readonly bytes: number
  /** Files that were split into several documents. */
  readonly splitFiles: readonly string[]
  /** Files that could not be used, each with the reason. */
  readonly skipped: readonly string[]
}

/** Well below the store's maximum value size of 1 MiB. */
const maxDocumentBytes = 512 * 1024
/** The main process keeps the whole corpus in memory for the sequential count. */
const maxCorpusBytes = 128 * 1024 * 1024
const maxKeyBytes = 1024

const documentationPattern = /\.(?:md|markdown|d\.ts|d\.mts|d\.cts)$|^(?:licen[cs]e|copying)/i

/** Collects the documentation of the installed packages. */
export function collectDocumentation(nodeModules: string): Promise<Corpus> {
  return collect([
    {
      path: nodeModules,
      base: nodeModules,
      includesFile: (name) => documentationPattern.test(name),
      includesDirectory: (name) => name !== '.bin' && name !== '.cache',
    },
  ])
}

/** Collects the named files and all text files under the named directories, except hidden ones and `node_modules`. */
export function collectPaths(paths: readonly string[]): Promise<Corpus> {
  const base = process.cwd()
  return collect(
    paths.map((path) => ({
      path,
      base,
      includesFile: (name) => !name.startsWith('.'),
      includesDirectory: (name) => !name.startsWith('.') && name !== 'node_modules',
    })),
  )
}

interface Source {
  readonly path: string
  /** Keys are paths relative to this directory. */
  readonly base: string
  readonly includesFile: (name: string) => boolean
  readonly includesDirectory: (name: string) => boolean
}

async function collect(sources: readonly Source[]): Promise<Corpus> {
  const documents: Document[] = []
  const splitFiles: string[] = []
  const skipped: string[] = []
  const seen = new Set<string>()
  let bytes = 0
  for (const source of sources) {
    for (const path of await listFiles(source)) {
      const real = await realpath(path)
      if (seen.has(real)) continue
      const key = relative(source.base, path).replaceAll('\\', '/')
      const content = await readFile(path)
      const reason = skipReason(key, content)
      if (reason !== undefined) {
        skipped.push(`${path} (${reason})`)
        continue
      }
      seen.add(real)
      bytes += content.length
      if (bytes > maxCorpusBytes)
        throw new Error(`The input exceeds the demo's limit of ${maxCorpusBytes / 1024 / 1024} MiB. Pass fewer files.`)
      const parts = splitAtLines(content)
      if (parts.length > 1) splitFiles.push(path)
      parts.forEach((value, position) => {
        documents.push({ key: position === 0 ? key : `${key}#${position + 1}`, value })
      })
    }
  }
  if (documents.length === 0) throw new Error(`There is no text in ${sources.map(({ path }) => path).join(', ')}`)
  return { documents, files: seen.size, bytes, splitFiles, skipped }
}

async function listFiles(source: Source): Promise<string[]> {
  if (!(await stat(source.path)).isDirectory()) return [source.path]
  const files: string[] = []
  const walk = async (directory: string): Promise<void> => {
    const entries = await readdir(directory, { withFileTypes: true })
    entries.sort((a, b) => (a.name < b.name ? -1 : 1))
    for (const entry of entries) {
      const path = join(directory, entry.name)
      if (entry.isDirectory() && source.includesDirectory(entry.name)) await walk(path)
      else if (entry.isFile() && source.includesFile(basename(path))) files.push(path)
    }
  }
  await walk(source.path)
  return files
}

function skipReason(key: string, content: Buffer): string | undefined {
  if (content.length === 0) return 'empty'
  if (content.subarray(0, 8192).includes(0)) return 'not text'
  if (Buffer.byteLength(key) > maxKeyBytes) return 'its path is too long for a key'
  return undefined
}

function splitAtLines(content: Buffer): Buffer[] {
  const parts: Buffer[] = []
  let start = 0
  while (content.length - start > maxDocumentBytes) {
    const lineEnd = content.lastIndexOf(0x0a, start + maxDocumentBytes - 1)
    // An overlong line is split at the last space, or at the size limit if it has none.
    const separator = lineEnd >= start ? lineEnd : content.lastIndexOf(0x20, start + maxDocumentBytes - 1)
    const end = separator >= start ? separator + 1 : start + maxDocumentBytes
    parts.push(content.subarray(start, end))
    start = end
  }
  parts.push(content.subarray(start))
  return parts
}
