/** Refuses to open a data directory while the permission model of Node.js disables `fsync`. */
import { fsyncSync } from 'node:fs'
import { QuorateError } from '../base/errors.js'

const unusedDescriptor = 2 ** 31 - 1

/** Throws QuorateError `OPEN_FAILED`. It tries the call, because `--permission-audit` only reports it. */
export function checkPermissionModel({ openDatabase }: { openDatabase?: unknown }): void {
  if (process.permission === undefined || openDatabase !== undefined) return
  try {
    fsyncSync(unusedDescriptor)
  } catch (cause) {
    if ((cause as NodeJS.ErrnoException).code !== 'ERR_ACCESS_DENIED') return
    const message =
      'A data directory cannot be opened under the permission model of Node.js, which disables fsync. Start Node.js without --permission, or make this process a client'
    throw new QuorateError('OPEN_FAILED', message, false, { cause })
  }
}
