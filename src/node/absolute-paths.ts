/** Resolves the paths of a call at once, because the application may change its working directory while code loads. */
import { resolve } from 'node:path'

/** A value that cannot be resolved is returned as it is, so that the code that uses it reports the error. */
export function absolute<Path>(path: Path): Path | string {
  try {
    return typeof path === 'string' && path !== '' ? resolve(path) : path
  } catch {
    return path
  }
}

/** With `openDatabase`, the location need not be a path. */
export function withAbsoluteLocation<Options extends { location: string; openDatabase?: unknown }>(
  options: Options,
): Options {
  return options.openDatabase === undefined ? { ...options, location: absolute(options.location) } : options
}
