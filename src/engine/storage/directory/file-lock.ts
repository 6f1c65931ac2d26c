/**
 * The lock on an open file, by the best way that this machine has.
 *
 * Node.js has no lock of its own, and LevelDB's is lost as soon as its process closes any descriptor of the locked
 * file. These belong to the one opening of the file that took them:
 *
 * | way | where |
 * |---|---|
 * | `fs-native-extensions` | Linux with glibc, macOS, Windows |
 * | the program `flock`, which is given the open file and leaves it locked | Linux with musl, for which that package has no binary |
 * | a table in this thread | where there is neither: other threads and processes are kept out by LevelDB's lock alone |
 *
 * Invariant: a lock goes with the descriptor, at the latest when its process ends, however it ends; nothing has to be
 * cleaned up, and no process id is ever trusted.
 */
import { spawnSync } from 'node:child_process'
import { fstatSync } from 'node:fs'
import { createRequire } from 'node:module'

/**
 * Locks an open file. Undefined when somebody else has it locked. What it returns frees the file, and is to be called
 * before the descriptor is closed.
 */
export type LockFile = (descriptor: number) => (() => void) | undefined

/** What is used of `fs-native-extensions`. */
interface Extensions {
  /** False when somebody else has the range locked. */
  tryLock(descriptor: number, offset: number, length: number): boolean
  unlock(descriptor: number, offset: number, length: number): void
}

const require = createRequire(import.meta.url)
// The version is pinned: 1.6.0 ends Node.js 20 with a segmentation fault.
const loadExtensions = (): Extensions => require('fs-native-extensions')

/**
 * Windows lets nobody read what is locked: there it is a byte far behind the content. 0, 0 is the whole file, and all
 * that macOS knows.
 */
const range: readonly [offset: number, length: number] = process.platform === 'win32' ? [2 ** 40, 1] : [0, 0]

/** `load` and `program` are what a machine may lack. */
export function lockFile(descriptor: number, load = loadExtensions, program = 'flock'): (() => void) | undefined {
  let extensions: Extensions
  try {
    extensions = load()
  } catch {
    return lockByProgram(descriptor, program)
  }
  try {
    // A child that another thread starts at this moment has the descriptor too, until it runs its program: closing
    // alone would free the file only then.
    return extensions.tryLock(descriptor, ...range) ? () => extensions.unlock(descriptor, ...range) : undefined
  } catch (error) {
    // A kernel that has no such locks says so to everybody. After any other failure somebody else may have one.
    if ((error as { code?: unknown }).code !== 'EINVAL') throw error
    return lockByProgram(descriptor, program)
  }
}

function lockByProgram(descriptor: number, program: string): (() => void) | undefined {
  const { status, stderr } = spawnSync(program, ['-n', '-x', '3'], { stdio: ['ignore', 'ignore', 'pipe', descriptor] })
  if (status === 0) return () => {}
  // It says nothing when the file is locked, and why when it could not try.
  return status === 1 && stderr.length === 0 ? undefined : lockByTable(descriptor)
}

/** The same for every copy of this package in the thread. */
const tableKey = Symbol.for('quorate.locked-files')

function lockByTable(descriptor: number): (() => void) | undefined {
  const shared = globalThis as { [tableKey]?: Set<string> }
  shared[tableKey] ??= new Set()
  const locked = shared[tableKey]
  const { dev, ino } = fstatSync(descriptor, { bigint: true })
  const file = `${dev}:${ino}`
  if (locked.has(file)) return undefined
  locked.add(file)
  return () => locked.delete(file)
}
