/**
 * Chooses where the members of a test's cluster run, unless a test says so itself.
 *
 * The files in test/integration/cluster use the product's default, a thread for each member. Other files use
 * `thread: false`, because starting a thread costs several times as much as opening a node. The thorough run swaps the
 * two modes, so that every file has run in both before a release. `THREAD=1` or `THREAD=0` forces one mode.
 */
import { isThorough } from './thorough.js'

function usesThreads(): boolean {
  const forced = process.env.THREAD
  if (forced === '0' || forced === '1') return forced === '1'
  if (forced) throw new Error(`THREAD must be 0 or 1, got "${forced}"`)
  // Each test file has its own mocha process.
  const isClusterTest = process.argv.some((argument) => /test[\\/]integration[\\/]cluster[\\/]/.test(argument))
  return isThorough ? !isClusterTest : isClusterTest
}

export const usualThreadMode = usesThreads() ? {} : { thread: false }

/** The values of the option `thread`, for tests that run in both modes. */
export const threadModes = [true, false] as const
