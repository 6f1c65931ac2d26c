/** `open` and its types. The code that reads the environment (open-configured.ts) is loaded on demand. */

import { detached } from '../../base/detached.js'
import { onDemand } from '../../base/on-demand.js'
import { checkSurplus, noOptions, takeOptions } from '../../base/options/options.js'
import { absoluteSetting, withAbsoluteArchive } from '../absolute-paths.js'
import type { Quorate } from '../facade.js'
import { openWithin } from '../lifecycle.js'
import { nodeShapes } from '../option-shapes.js'
import { recordServers } from '../server-traffic.js'
import type { OpenOptions } from './types.js'

// A shutdown must know the requests that began before the store had opened.
recordServers()

const load = onDemand(() => import('./open-configured.js'))

/**
 * Opens what the environment describes, so that the same code runs on a laptop and in a cluster. It reads the variables
 * of `quorate serve`, which take priority over the options.
 *
 * | variables | result |
 * |---|---|
 * | none | a local store; with `NODE_ENV=production`, only if `QUORATE_ROLE` is `local` |
 * | `QUORATE_ID`, with `QUORATE_BOOTSTRAP` or `QUORATE_LISTEN` | a member of a cluster |
 * | `QUORATE_SEEDS` alone | a client of a cluster |
 *
 * @throws InvalidArgumentError if the configuration is incomplete, a variable is empty, invalid or misspelled, or the
 * module of a job does not exist. Otherwise it rejects as `openLocal` or `openNode` does.
 * @example
 * await using store = await open({ location: './data' })
 * await store.kv.put('greeting', 'hello')
 */
export async function open(rawOptions: OpenOptions = noOptions): Promise<Quorate> {
  checkSurplus('open', 1, arguments)
  const {
    env = process.env,
    location,
    signal,
    timeoutMs,
    ...options
  } = withAbsoluteArchive(takeOptions(nodeShapes.open, rawOptions))
  const resolved = { ...options, location: absoluteSetting('`location`', location) }
  // A name without a value is kept, because it counts as an empty variable.
  const variables = Object.entries(env).map(([name, value]) => [name, value == null ? undefined : String(value)])
  const openStore = async () => (await load()).openConfigured(resolved, Object.fromEntries(variables))
  return detached(() => openWithin({ signal, timeoutMs }, openStore))
}
