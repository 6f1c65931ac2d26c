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
 *
 * Invariant: a lock is released with its descriptor, at the latest when the process exits for any reason. No cleanup is
 * needed, and no process id is ever trusted.
 */
import { spawnSync } from 'node:child_process'
import { messageOf } from '../../base/errors.js'
import { requireDependency } from '../../base/package-files.js'

/**
 * Locks an open file, and returns a function that unlocks it. Call that function before closing the descriptor. Returns
 * undefined if the file is already locked, and throws if this machine cannot lock it.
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
  } catch (error) {
    return lockWithProgram(descriptor, shared, program, error)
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
    return lockWithProgram(descriptor, shared, program, error)
  }
}

/** `cause` is the reason why the addon cannot lock the file. */
function lockWithProgram(
  descriptor: number,
  shared: boolean,
  program: string,
  cause: unknown,
): (() => void) | undefined {
  const { status, stderr, error } = spawnSync(program, ['-n', shared ? '-s' : '-x', '3'], {
    stdio: ['ignore', 'ignore', 'pipe', descriptor],
  })
  if (status === 0) return () => {}
  // `flock` prints nothing if the file is already locked, and prints an error if it could not attempt the lock.
  if (status === 1 && stderr.length === 0) return undefined
  const reasons = [cause, error ?? stderr].map((reason) => messageOf(reason).split('\n')[0])
  throw new Error(
    `the directory cannot be locked, by the addon (${reasons[0]}) or by \`flock\` (${reasons[1]}): install \`flock\` and allow this process to run it, or use a file system that has locks`,
    { cause },
  )
}
