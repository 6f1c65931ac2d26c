/** Decides whether a data directory may be opened when the permission model of Node.js disables `fsync`. */
import { fsyncSync } from 'node:fs'
import { QuorateError } from '../base/errors.js'

const unusedDescriptor = 2 ** 31 - 1

/** Throws QuorateError `OPEN_FAILED`. It tries the call, because older versions of Node.js allow it. */
export function checkPermissionModel(kind: 'member' | 'local', { openDatabase }: { openDatabase?: unknown }): void {
  if (process.permission === undefined || openDatabase !== undefined) return
  try {
    fsyncSync(unusedDescriptor)
  } catch (cause) {
    if ((cause as NodeJS.ErrnoException).code !== 'ERR_ACCESS_DENIED') return
    // LevelDB flushes a local store's writes by itself, except on macOS (full-sync.ts).
    if (kind === 'local' && process.platform !== 'darwin') {
      process.emitWarning(
        'quorate: the permission model of Node.js keeps directories from being flushed, so a power failure soon after this store was opened can damage it, or remove a new one. Start Node.js without --permission or --experimental-permission',
        { code: 'QUORATE_PERMISSION' },
      )
      return
    }
    const message =
      'A data directory cannot be opened under the permission model of Node.js, which disables fsync. Start Node.js without --permission or --experimental-permission, or make this process a client'
    throw new QuorateError('OPEN_FAILED', message, false, { cause })
  }
}
