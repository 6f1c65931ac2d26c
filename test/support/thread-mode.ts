/**
 * Chooses where the members of a test's cluster run, unless a test says so itself. Starting a thread costs
 * several times as much as opening a node, so they usually stay in the calling thread. `THREAD=1` and the thorough run
 * give each one its own.
 */
import { isThorough } from './thorough.js'

export const usualThreadMode = process.env.THREAD === '1' || isThorough ? {} : { thread: false }

/** The values of the option `thread`, for tests that run in both modes. */
export const threadModes = [true, false] as const
