/**
 * Chooses where the members of a test's cluster run, unless a test says so itself.
 *
 * They use `thread: false`, because starting a thread costs several times as much as opening a node. The thorough run
 * uses the product's default, a thread for each member, so that every file has run in both modes before a release.
 * `THREAD=1` or `THREAD=0` forces one mode.
 */
import { isThorough } from './thorough.js'

function usesThreads(): boolean {
  const forced = process.env.THREAD
  if (forced === '0' || forced === '1') return forced === '1'
  if (forced) throw new Error(`THREAD must be 0 or 1, got "${forced}"`)
  return isThorough
}

export const usualThreadMode = usesThreads() ? {} : { thread: false }

/** For the few cluster tests that represent the product's default in every run. A member without a thread is refused. */
export const onOwnThread = { thread: true } as const

/** The values of the option `thread`, for tests that run in both modes. */
export const threadModes = [true, false] as const
