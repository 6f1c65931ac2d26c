/**
 * Interprets paths and file system errors for the modules that list and read input files.
 *
 * Invariant: an input that cannot be read fails with `INPUT_UNREADABLE`, and the error keeps its cause.
 */
import { isAbsolute, relative, sep } from 'node:path'
import { InvalidArgumentError, messageOf } from '../../base/errors.js'

export function unreadable(path: string, cause: unknown): never {
  if (cause instanceof InvalidArgumentError && cause.code === 'INPUT_CHANGED') throw cause
  const reason = hasUndecodableName(path, cause)
    ? 'it does not exist, or a name in its path is not valid UTF-8 and must be renamed'
    : messageOf(cause)
  throw new InvalidArgumentError(`The input ${path} cannot be read: ${reason}`, 'INPUT_UNREADABLE', { cause })
}

export function changed(path: string, cause?: unknown): never {
  throw new InvalidArgumentError(`The input ${path} changed while the job was running`, 'INPUT_CHANGED', { cause })
}

/** Whether an error means that nothing is at a path, as opposed to something that cannot be read. */
export function isMissing(path: string, cause: unknown): boolean {
  const { code = '' } = cause as NodeJS.ErrnoException
  return ['ENOENT', 'ENOTDIR', 'ELOOP', 'ENAMETOOLONG'].includes(code) && !hasUndecodableName(path, cause)
}

/** Node.js lists a name that is not UTF-8 with replacement characters, and then finds no file of that name. */
function hasUndecodableName(path: string, cause: unknown): boolean {
  return path.includes('\ufffd') && (cause as NodeJS.ErrnoException | undefined)?.code === 'ENOENT'
}

export function isInside(directory: string, path: string): boolean {
  const inside = relative(directory, path)
  // For a path on another drive, `relative` returns an absolute path.
  return !isAbsolute(inside) && inside !== '..' && !inside.startsWith(`..${sep}`)
}
