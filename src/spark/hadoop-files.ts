/**
 * Presents Hadoop's file systems, such as HDFS and S3, as a FileSystem. The requests go to java/HadoopFiles.java.
 *
 * Invariant: the status of a file is requested once, because a request to an object store is slow.
 */
import {
  type DirectoryEntry,
  type FileStats,
  type FileSystem,
  type ReadHandle,
  remoteStats,
} from '../mapreduce/plan/file-system.js'
import type { Channel } from './channel.js'

const maxReadBytes = 8 * 1024 * 1024
const statusFields = 4

export class HadoopFiles implements FileSystem {
  readonly #channel: Channel
  readonly #origin: string
  readonly #known = new Map<string, FileStats>()

  /** `origin` is put before each path. Listing needs that, because the functions of `node:path` would damage a URL. */
  constructor(channel: Channel, origin = '') {
    this.#channel = channel
    this.#origin = origin
  }

  async stat(path: string): Promise<FileStats> {
    const stats = this.#known.get(path) ?? (await this.#request('stat', path))[0]!
    this.#known.set(path, stats)
    return stats
  }

  lstat(path: string): Promise<FileStats> {
    return this.stat(path)
  }

  async realpath(path: string): Promise<string> {
    return path
  }

  async opendir(path: string): Promise<DirectoryEntry[]> {
    // Hadoop lists a file as itself.
    if (!(await this.stat(path)).isDirectory())
      throw Object.assign(new Error(`${this.#origin}${path} is not a directory`), { code: 'ENOTDIR' })
    const entries = await this.#request('list', path)
    for (const entry of entries) this.#known.set(`${path.replace(/\/$/, '')}/${entry.name}`, entry)
    return entries
  }

  async open(path: string): Promise<ReadHandle> {
    const stats = await this.stat(path)
    return {
      stat: async () => stats,
      read: async (into, offset, length, position) => {
        const bytesRead = Math.max(0, Math.min(length, maxReadBytes, stats.size - position))
        if (bytesRead > 0)
          into.set((await this.#channel.request('read', [this.#origin + path, position, bytesRead]))[0]!, offset)
        return { bytesRead }
      },
      [Symbol.asyncDispose]: async () => {},
    }
  }

  async #request(operation: 'stat' | 'list', path: string): Promise<(DirectoryEntry & FileStats)[]> {
    const fields = (await this.#channel.request(operation, [this.#origin + path])).map(String)
    return Array.from({ length: fields.length / statusFields }, (_, index) => {
      const [name, kind, size, modifiedMs] = fields.slice(index * statusFields, (index + 1) * statusFields)
      // An object store may list a file with milliseconds, but reports a single file in an HTTP header, without them.
      return { name: name!, ...remoteStats(kind!, Number(size), Math.floor(Number(modifiedMs) / 1000) * 1000) }
    })
  }
}
