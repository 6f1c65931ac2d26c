/**
 * Finds the files of this package that are loaded by their path: the entry points of threads and processes, the
 * built-in jobs and the manifest. No other module may use `import.meta`, because bundling moves its code.
 *
 * Invariant: in both builds, `dist/src` and `dist/bundle`, this code lies one directory below the build's root, and
 * each of `standaloneModules` has the same path. A process therefore starts only code of its own build.
 */
import { createRequire } from 'node:module'
import { QuorateError } from './errors.js'

/** The modules that remain files of their own in the bundle, by their path below `src`. */
export const standaloneModules = [
  'engine/storage/log/log-thread-main',
  'node/thread/engine-main',
  'mapreduce/index',
  'mapreduce/task/process-main',
  'mapreduce/jobs/aggregate',
  'mapreduce/jobs/count-by',
  'mapreduce/jobs/count-by-json',
  'mapreduce/jobs/grep',
  'mapreduce/jobs/index-words',
  'mapreduce/jobs/sort',
  'mapreduce/jobs/word-count',
  'spark/executor',
] as const

/** An application's bundler would treat `new URL(path, import.meta.url)` as an asset, and try to copy it. */
const here: string | undefined = import.meta.url

/** The message for a file of this package that is missing or fails to load. */
export const cannotLoad = (reason: string): string =>
  `A part of quorate cannot be loaded. Check the installation, leave quorate out of the bundle if there is one, and restart the process if the package was replaced: ${reason}`

function ownUrl(): string {
  if (here !== undefined) return here
  throw new QuorateError('NOT_INSTALLED', cannotLoad('its code was converted to CommonJS'), false)
}

export const moduleUrl = (module: (typeof standaloneModules)[number]): URL => new URL(`../${module}.js`, ownUrl())

/** The URL of a file, given its path from the directory of `package.json`. */
export const packageFileUrl = (path: string): URL => new URL(`../../../${path}`, ownUrl())

/** Loads a CommonJS dependency of this package synchronously. */
export const requireDependency = <Exports>(name: string): Exports => createRequire(ownUrl())(name)

/** Qualifies a name, so that it differs between two installations of the package in one process. */
export const installationName = (name: string): string => `quorate.${name} ${here}`

/**
 * Returns the first value that this installation gave the name. After Jest's `resetModules`, code that is loaded on
 * demand gets new instances of all modules, and must still recognize the objects that the earlier ones created.
 */
export function sharedAcrossReloads<Value>(name: string, value: Value): Value {
  const shared = globalThis as Record<symbol, Value>
  const key = Symbol.for(installationName(name))
  if (!(key in shared)) Object.defineProperty(shared, key, { value })
  return shared[key]!
}
