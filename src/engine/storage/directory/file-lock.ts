/**
 * Locks an open file, with the best method that this machine supports.
 *
 * Node.js has no file locks, and LevelDB's lock is lost as soon as its process closes any descriptor of the locked
 * file. The locks used here belong to the open file description that acquired them:
 *
 * | method | used on |
 * |---|---|
 * | `fs-native-extensions` | Linux with glibc, macOS, Windows |
 * | the `flock` program, which inherits the open file and leaves it locked | Linux with musl, for which that package has no binary, and Deno |
 * | a table in this thread | machines with neither; only LevelDB's lock then keeps out other threads and processes |
 *
 * Invariant: a lock is released with its descriptor, at the latest when the process exits for any reason. No cleanup is
 * needed, and no process id is ever trusted.
 */
import { spawnSync } from 'node:child_process'
import { fstatSync } from 'node:fs'
import { requireDependency } from '../../../base/package-files.js'
import { warnOnce } from '../../../base/warn-once.js'

/**
 * Locks an open file, and returns a function that unlocks it. Call that function before closing the descriptor. Returns
 * undefined if the file is already locked.
 */
export type LockFile = (descriptor: number) => (() => void) | undefined

/** The part of `fs-native-extensions` that is used here. */
interface Extensions {
  /** Returns false if the range is already locked. */
  tryLock(descriptor: number, offset: number, length: number, options: { shared: boolean }): boolean
  unlock(descriptor: number, offset: number, length: number): void
}

function loadExtensions(): Extensions {
  // Deno loads the addon, but lacks a libuv function that it calls, and the dynamic linker then kills the process.
  if (process.versions.deno !== undefined) throw new Error('Deno cannot run fs-native-extensions')
  // The version is pinned, because 1.6.0 crashes Node.js 20 with a segmentation fault.
  return requireDependency('fs-native-extensions')
}

/**
 * The byte range to lock. Windows blocks reads of a locked range, so there it is one byte far beyond the contents.
 * Elsewhere it is 0, 0: the whole file, which is the only range that macOS supports.
 */
const range: readonly [offset: number, length: number] = process.platform === 'win32' ? [2 ** 40, 1] : [0, 0]

/** Implements `LockFile`. Tests override `load` and `program` to simulate a machine that lacks them. */
export function lockFile(descriptor: number, load = loadExtensions, program = 'flock'): (() => void) | undefined {
  return lock(descriptor, false, load, program)
}

/** Like `lockFile`, for a file that is open only for reading. It excludes only the holders of `lockFile`'s locks. */
export function lockFileShared(descriptor: number): (() => void) | undefined {
  return lock(descriptor, true, loadExtensions, 'flock')
}

function lock(descriptor: number, shared: boolean, load: () => Extensions, program: string): (() => void) | undefined {
  let extensions: Extensions
  try {
    extensions = load()
  } catch {
    return lockWithProgram(descriptor, shared, program)
  }
  try {
    // Unlock explicitly. A child process that another thread is spawning shares the descriptor until it calls exec, so
    // closing alone would not release the lock until then.
    return extensions.tryLock(descriptor, ...range, { shared })
      ? () => extensions.unlock(descriptor, ...range)
      : undefined
  } catch (error) {
    // EINVAL means that the kernel lacks these locks, so no other process can hold one. After any other error, another
    // process might, and falling back would be unsafe.
    if ((error as { code?: unknown }).code !== 'EINVAL') throw error
    return lockWithProgram(descriptor, shared, program)
  }
}

function lockWithProgram(descriptor: number, shared: boolean, program: string): (() => void) | undefined {
  const { status, stderr } = spawnSync(program, ['-n', shared ? '-s' : '-x', '3'], {
    stdio: ['ignore', 'ignore', 'pipe', descriptor],
  })
  if (status === 0) return () => {}
  // `flock` prints nothing if the file is already locked, and prints an error if it could not attempt the lock.
  return status === 1 && stderr.length === 0 ? undefined : lockWithTable(descriptor)
}

/** A global symbol, so that all copies of this package in a thread share one table. */
const tableKey = Symbol.for('quorate.locked-files')

function lockWithTable(descriptor: number): (() => void) | undefined {
  warnOnce(
    'QUORATE_DIRECTORY_LOCK',
    'neither the locking addon nor `flock` can run, so a second process may be able to open a data directory: install `flock`, and allow this process to run it',
  )
  const shared = globalThis as { [tableKey]?: Set<string> }
  shared[tableKey] ??= new Set()
  const locked = shared[tableKey]
  const { dev, ino } = fstatSync(descriptor, { bigint: true })
  const file = `${dev}:${ino}`
  if (locked.has(file)) return undefined
  locked.add(file)
  return () => locked.delete(file)
}
