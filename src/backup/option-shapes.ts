/** The options of backups, archives and restores. */
import {
  anything,
  boolean,
  bytes,
  callback,
  defined,
  keyBound,
  nested,
  number,
  required,
  shape,
  string,
  time,
  waitShape,
} from '../base/options/option-kinds.js'
import { deletedRange } from '../kv/option-shapes.js'
import { s3 } from '../objects/option-shapes.js'

// The key is checked where it is used, because the message about a wrong kind repeats the value.
export const encryptionKey = defined(anything, 'pass the key, or false for no encryption')
const archiveAccess = { encryptionKey, s3: nested(s3) }
const restoreTime = {
  ...time,
  expected: 'a Date, a number or a string',
  accepts: (value: unknown) => typeof value === 'string' || time.accepts(value),
}
const restoreSource = shape({
  from: required(string),
  at: restoreTime,
  cluster: string,
  keepExpired: boolean,
  ...archiveAccess,
})

export const archive = {
  ...nested(shape({ to: required(string), retentionMs: number, intervalMs: number, ...archiveAccess })),
  expected: "an object, such as { to: 's3://backups/shop' }",
}
export const restoreFrom = {
  ...nested(restoreSource),
  type: 'string',
  expected: 'a string, or an object with `from`',
} as const

const restoreKeys = shape({
  ...waitShape,
  onProgress: callback,
  dryRun: defined(boolean),
  onlyMissing: defined(boolean),
  keepExpired: boolean,
  resetIndexes: boolean,
  encryptionKey,
})

export const backupShapes = {
  backup: shape({ ...waitShape, onProgress: callback, encryptionKey }),
  restore: shape({ ...waitShape, onProgress: callback, keepExpired: boolean, encryptionKey }),
  verifyBackup: shape({ ...waitShape, encryptionKey }),
  restoreKeys: shape({ ...restoreKeys, ...deletedRange(bytes) }),
  restoreParts: shape({ ...restoreKeys, ...deletedRange(keyBound) }),
  verifyArchive: shape({ ...waitShape, cluster: string, ...archiveAccess }),
  checkLocal: shape({ ...waitShape, onProgress: callback, onFinding: callback }),
  salvage: shape({ ...waitShape, onProgress: callback, onFinding: callback, encryptionKey }),
  restoreSource,
}
