/** Adds the path to "disk full" errors, because the operating system's message has none. */
import { isDiskFull } from '../../base/file-system-space.js'

/** Returns an error that names the directory if `error` reports a full disk, and otherwise `error` itself. */
export function describeDiskFull(error: unknown, directory: string, label: string): unknown {
  const { code } = (error ?? {}) as NodeJS.ErrnoException
  // Only the code counts, because the error of a job's own function may quote anything.
  if (!isDiskFull(code)) return error
  return Object.assign(new Error(`The disk that holds ${label} ${directory} is full`, { cause: error }), { code })
}
