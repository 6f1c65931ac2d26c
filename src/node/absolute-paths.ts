/** Resolves the paths of a call at once, because the application may change its working directory while code loads. */

import { resolve } from 'node:path'
import type { ArchiveOptions, RestoreSource } from '../base/archive-types.js'
import { isUrl } from '../base/urls.js'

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

/** Resolves the location of a backup or an archive, unless it is a URL. */
export const absoluteUnlessUrl = <Location>(location: Location) => (isUrl(location) ? location : absolute(location))

export function absoluteSource(source: string | RestoreSource): string | RestoreSource {
  return typeof source === 'string' ? absoluteUnlessUrl(source) : { ...source, from: absoluteUnlessUrl(source.from) }
}

export function withAbsoluteArchive<Options extends { archive?: ArchiveOptions | undefined }>(
  options: Options,
): Options {
  const { archive } = options
  return archive === undefined ? options : { ...options, archive: { ...archive, to: absoluteUnlessUrl(archive.to) } }
}
