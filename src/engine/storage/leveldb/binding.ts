/**
 * Loads LevelDB's binary: quorate's own build of classic-level (native/patches), or the stock one. Both read and
 * write the same files.
 *
 * Invariants:
 * 1. The stock binary can misread a damaged file, so it runs only if the user has chosen it.
 * 2. A thread loads one binary, so all its databases share one compaction thread and one table of locks.
 */
import { existsSync, readFileSync } from 'node:fs'
import { fileURLToPath } from 'node:url'
import { type Crc32, useCrc32 } from '../../../base/checksum.js'
import { InvalidArgumentError, messageOf, QuorateError } from '../../../base/errors.js'
import { onDemand } from '../../../base/on-demand.js'
import { packageFileUrl, requireDependency } from '../../../base/package-files.js'
import { availableResources } from '../../../base/resources.js'

/**
 * The binary of LevelDB that stores a node's data. quorate's own build verifies the checksum of every block that it
 * reads. The `stock` binary of classic-level does not, so a damaged file can cause a wrong read or abort the process.
 *
 * @example
 * ```ts
 * const { leveldb } = store.status()
 * if (leveldb?.build === 'stock') console.warn(leveldb.reason)
 * ```
 */
export interface LevelDbBuild {
  /** Which binary runs. */
  readonly build: 'quorate' | 'stock'
  /** Present with `stock`: why quorate's build does not run. */
  readonly reason?: string
}

/** A native object: a database, an iterator or a batch. */
export type Handle = object
export type Entry = [key: Uint8Array, value: Uint8Array]

/** The functions of classic-level's addon that quorate calls. Its version is pinned, because they are not public. */
export interface Binding {
  /** Only in quorate's build, on x64. */
  crc32?: Crc32
  /** Only in quorate's build. While the open tables are smaller, a miss of the page cache reads neighboring blocks. */
  set_cacheable_bytes?(bytes: number): void
  /** Only in quorate's build, on Linux. It commits the file system that holds a directory. */
  sync_file_system?(directory: string): Promise<void>
  db_init(): Handle
  db_open(database: Handle, location: string, options: object): Promise<void>
  db_close(database: Handle): Promise<void>
  db_get_sync(database: Handle, flags: number, key: Uint8Array, snapshot: undefined): Uint8Array | undefined
  /** Only in quorate's build. It returns the size of a value that fits into `target`, and a larger value itself. */
  db_get_into?(database: Handle, key: Uint8Array, target: Uint8Array): number | Uint8Array | undefined
  /** Only in quorate's build. It returns twice the bytes that it wrote to `target`, plus 1 if they end the range. */
  db_read_page?(
    database: Handle,
    gte: string,
    lt: string,
    reverse: boolean,
    maxEntries: number,
    maxSteps: number,
    target: Uint8Array,
  ): number
  db_approximate_size(database: Handle, start: Uint8Array, end: Uint8Array): Promise<number>
  db_get_property(database: Handle, name: string): string
  db_compact_range(database: Handle, start: Uint8Array, end: Uint8Array): Promise<void>
  iterator_init(database: Handle, state: Uint8Array, options: object, snapshot: undefined): Handle
  /** quorate's build returns the entries in one buffer. */
  iterator_nextv(iterator: Handle, count: number): Promise<Entry[] | Buffer>
  iterator_abort(iterator: Handle): void
  iterator_close(iterator: Handle): void
  batch_init(database: Handle): Handle
  batch_put(batch: Handle, key: Uint8Array, value: Uint8Array): void
  batch_del(batch: Handle, key: Uint8Array): void
  batch_write(batch: Handle, options: { sync: boolean }): Promise<void>
}

interface Loaded {
  readonly binding: Binding
  readonly leveldb: LevelDbBuild
}

// @ts-expect-error The file has no types. It is imported by name, so that bundlers and file tracers find it.
const importStock = onDemand<{ default: Binding }>(() => import('classic-level/binding.js'))

let loaded: Loaded | undefined

/**
 * Loads quorate's build, or the stock binary if the environment variable `QUORATE_LEVELDB` is `stock`.
 *
 * @throws InvalidArgumentError; QuorateError `NOT_INSTALLED`
 */
export async function loadBinding(): Promise<Loaded> {
  if (loaded !== undefined) return loaded
  const wanted = process.env['QUORATE_LEVELDB'] || 'quorate'
  if (wanted !== 'quorate' && wanted !== 'stock')
    throw new InvalidArgumentError(`Expected QUORATE_LEVELDB to be "quorate" or "stock", got "${wanted}"`)
  loaded =
    wanted === 'stock'
      ? { binding: (await importStock()).default, leveldb: { build: 'stock', reason: 'QUORATE_LEVELDB is "stock"' } }
      : { binding: loadOwn(), leveldb: { build: 'quorate' } }
  if (loaded.binding.crc32 !== undefined) useCrc32(loaded.binding.crc32)
  loaded.binding.set_cacheable_bytes?.(availableResources().memoryBytes / 4)
  return loaded
}

function loadOwn(): Binding {
  const target = `${process.platform}-${process.arch}${isMusl() ? '-musl' : ''}`
  const path = fileURLToPath(packageFileUrl(`dist/native/${target}.node`))
  try {
    return requireDependency<Binding>(path)
  } catch (cause) {
    const problem = existsSync(path) ? `does not load (${messageOf(cause)})` : `is missing (${path})`
    const remedy =
      process.platform === 'win32'
        ? 'It cannot be compiled on Windows, so'
        : 'Run "npx quorate compile", and leave quorate out of the bundle if there is one. Or'
    throw new QuorateError(
      'NOT_INSTALLED',
      `quorate's build of LevelDB for ${target} ${problem}. ${remedy} set QUORATE_LEVELDB=stock to accept the stock LevelDB, in which a damaged file can cause a wrong read`,
      false,
      { cause },
    )
  }
}

function isMusl(): boolean {
  try {
    return /\/ld-musl-|-linux-musl\/libc\.so/.test(readFileSync('/proc/self/maps', 'latin1'))
  } catch {
    return false
  }
}
