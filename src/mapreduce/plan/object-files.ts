/**
 * Presents a bucket as a FileSystem, whose paths are the keys after a slash.
 *
 * Invariants:
 * 1. An object is read only in the version that was first seen. Any other fails the read with `INPUT_CHANGED`.
 * 2. A key that no path can stand for is an error, so that it is not left out unnoticed.
 */
import { sep } from 'node:path'
import { RefusedError } from '../../base/errors.js'
import type { ObjectVersion } from '../../objects/s3-bucket.js'
import type { ObjectAccess } from '../objects/object-access.js'
import { changed } from './file-access.js'
import { type DirectoryEntry, type FileStats, type FileSystem, type ReadHandle, remoteStats } from './file-system.js'

const maxReadAheadBytes = 8 * 1024 * 1024
/** Less than a page. A look-up keeps the listing of such a directory, so that patterns in it need no further request. */
const smallListing = 900

const directoryStats = remoteStats('directory', 0, 0)
/** The time is left out, because listings and headers give it with different precision. */
const statsOf = ({ size, etag }: ObjectVersion): FileStats => ({ ...remoteStats('file', size, 0), etag })

export class ObjectFiles implements FileSystem {
  readonly #access: ObjectAccess
  readonly #origin: string
  readonly #signal: AbortSignal
  /** By URL. That of a directory ends with a slash. */
  readonly #known = new Map<string, FileStats>()
  readonly #listings = new Map<string, DirectoryEntry[]>()

  /** `origin` is `s3://BUCKET`. */
  constructor(access: ObjectAccess, origin: string, signal: AbortSignal) {
    this.#access = access
    this.#origin = origin
    this.#signal = signal
  }

  #urlOf(path: string): string {
    return this.#origin + path.replaceAll(sep, '/')
  }

  async stat(path: string): Promise<FileStats> {
    const url = this.#urlOf(path)
    const isKnown = this.#known.has(url) || this.#known.has(`${url}/`)
    if (!isKnown && !this.#listings.has(url.replace(/[^/]*\/?$/, ''))) await this.#lookUp(url)
    const [exact, directory] = [this.#known.get(url), this.#known.get(`${url}/`)]
    if (directory && exact?.size) throw new Error('it is both an object and a directory: name each of them separately')
    // Some programs mark a directory with an empty object of its name.
    const stats = directory ?? exact
    if (stats === undefined) throw Object.assign(new Error('no object has this name or prefix'), { code: 'ENOENT' })
    return stats
  }

  /** An object with content is found without the permission to list, and a directory without that to read its name. */
  async #lookUp(url: string): Promise<void> {
    const { bucket, key } = await this.#access.locate(url)
    let refusal: RefusedError | undefined
    try {
      const version = url.endsWith('/') ? undefined : await bucket.stat(key, this.#signal)
      if (version !== undefined) this.#known.set(url, statsOf(version))
      if (version?.size) return
    } catch (error) {
      // A policy for `texts/*` denies reading `texts` itself.
      if (!(error instanceof RefusedError)) throw error
      refusal = error
    }
    const entries = await this.#list(url, '', smallListing).catch((error) =>
      Promise.reject(error instanceof RefusedError ? (refusal ?? error) : error),
    )
    if (entries.length === 0 && refusal !== undefined) throw refusal
  }

  lstat(path: string): Promise<FileStats> {
    return this.stat(path)
  }

  async realpath(path: string): Promise<string> {
    return path
  }

  opendir(path: string): Promise<DirectoryEntry[]> {
    return this.listStartingWith(path, '')
  }

  listStartingWith(path: string, start: string): Promise<DirectoryEntry[]> {
    return this.#list(this.#urlOf(path), start)
  }

  /** A listing that reaches `maxEntries` ends there, and is not kept. */
  async #list(location: string, start: string, maxEntries = Number.POSITIVE_INFINITY): Promise<DirectoryEntry[]> {
    const url = location.replace(/\/?$/, '/')
    const kept = this.#listings.get(url) ?? this.#listings.get(url + start)
    if (kept !== undefined) return kept
    const { bucket, key } = await this.#access.locate(url)
    const entries = new Map<string, DirectoryEntry>()
    for await (const listed of bucket.list(key + start, this.#signal)) {
      this.#known.set(url, directoryStats)
      const full = start + listed.name
      if (full === '') continue
      const name = full.replace(/\/$/, '')
      if (/^\.{0,2}$/.test(name))
        throw new Error(`some keys begin with "${key}${full}": rename them to have no empty, "." or ".." part`)
      const stats = name === full ? statsOf(listed) : directoryStats
      this.#known.getOrInsert(url + full, stats)
      if (!entries.get(name)?.isDirectory()) entries.set(name, { ...stats, name })
      if (entries.size === maxEntries) return [...entries.values()]
    }
    return this.#listings.set(url + start, [...entries.values()]).get(url + start)!
  }

  /** Reads ahead by as much as has been read in sequence, so a probe fetches little and a scan needs few requests. */
  async open(path: string): Promise<ReadHandle> {
    const url = this.#urlOf(path)
    const stats = this.#known.get(url) ?? (await this.stat(path))
    const { bucket, key } = await this.#access.locate(url)
    let window: Uint8Array = new Uint8Array(0)
    let windowStart = 0
    let sequenceStart = 0
    const read: ReadHandle['read'] = async (into, offset, length, position) => {
      const windowEnd = windowStart + window.length
      if (position < windowStart || position >= windowEnd) {
        if (position !== windowEnd) sequenceStart = position
        const wanted = Math.max(length, Math.min(position - sequenceStart, maxReadAheadBytes))
        const bytes = Buffer.allocUnsafe(Math.max(0, Math.min(wanted, stats.size - position)))
        if (!(await bucket.read(key, stats.etag!, bytes, position, this.#signal))) changed(url)
        window = bytes
        windowStart = position
      }
      const found = window.subarray(position - windowStart, position - windowStart + length)
      into.set(found, offset)
      return { bytesRead: found.length }
    }
    return { stat: async () => stats, read, [Symbol.asyncDispose]: async () => {} }
  }
}
