/** Refuses to open a data directory in a process that the permission model of Node.js keeps from flushing files. */
import { fsyncSync } from 'node:fs'
import { QuorateError } from '../base/errors.js'

const unusedDescriptor = 2 ** 31 - 1

/** Throws QuorateError `OPEN_FAILED`. It tries the call, because older versions of Node.js allow it. */
export function checkPermissionModel(): void {
  if (process.permission === undefined) return
  try {
    fsyncSync(unusedDescriptor)
  } catch (cause) {
    if ((cause as NodeJS.ErrnoException).code !== 'ERR_ACCESS_DENIED') return
    const message =
      'A data directory cannot be opened under the permission model of Node.js, which disables fsync. Start Node.js without --permission or --experimental-permission, or make this process a client'
    throw new QuorateError('OPEN_FAILED', message, false, { cause })
  }
}
