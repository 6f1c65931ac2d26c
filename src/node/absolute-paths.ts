/** Resolves the paths of a call at once, because the application may change its working directory while code loads. */

import { isAbsolute, resolve } from 'node:path'
import type { ArchiveOptions, RestoreSource } from '../base/archive-types.js'
import { refuseShellSyntax } from '../base/options/options.js'
import { isUrl } from '../base/urls.js'

/** A value that cannot be resolved is returned as it is, so that the code that uses it reports the error. */
export function absolute<Path>(path: Path): Path | string {
  try {
    return typeof path === 'string' && path !== '' ? resolve(path) : path
  } catch {
    return path
  }
}

/** Like `absolute`, for a directory that may be created. A program's absolute path is taken literally. */
export function absoluteSetting<Path>(label: string, path: Path): Path | string {
  if (typeof path === 'string' && !isAbsolute(path)) refuseShellSyntax(label, path)
  return absolute(path)
}

/** With `openDatabase`, the location need not be a path. */
export function withAbsoluteLocation<Options extends { location: string; openDatabase?: unknown }>(
  options: Options,
): Options {
  return options.openDatabase === undefined
    ? { ...options, location: absoluteSetting('`location`', options.location) }
    : options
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
  if (archive === undefined || isUrl(archive.to)) return options
  return { ...options, archive: { ...archive, to: absoluteSetting('The path of `archive`', archive.to) } }
}
