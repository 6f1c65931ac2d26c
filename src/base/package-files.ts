/**
 * Finds the files of this package that are loaded by their path: the entry points of threads and processes, the
 * built-in jobs and the manifest. No other module may use `import.meta`, because bundling moves its code.
 *
 * Invariant: in both builds, `dist/src` and `dist/bundle`, this code lies one directory below the build's root, and
 * each of `standaloneModules` has the same path. A process therefore starts only code of its own build.
 */
import { createRequire } from 'node:module'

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
const here = import.meta.url

export const moduleUrl = (module: (typeof standaloneModules)[number]): URL => new URL(`../${module}.js`, here)

/** The URL of a file, given its path from the directory of `package.json`. */
export const packageFileUrl = (path: string): URL => new URL(`../../../${path}`, here)

/** Loads a CommonJS dependency of this package synchronously. */
export const requireDependency = <Exports>(name: string): Exports => createRequire(here)(name)
