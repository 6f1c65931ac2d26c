/** Measures a file system, and recognizes the errors with which it refuses a write for lack of space. */
import { statfs } from 'node:fs/promises'
import { constants } from 'node:os'
import { messageOf } from './errors.js'

/** The sizes are in bytes. Blocks are counted in units of `frsize`; on virtiofs, `bsize` is 256 times as large. */
export async function spaceOf(path: string) {
  const figures = await statfs(path)
  return { ...figures, freeBytes: figures.bavail * figures.frsize, totalBytes: figures.blocks * figures.frsize }
}

/** Node.js has no name for EDQUOT, and LevelDB reports only the text of the C library: glibc, macOS or musl. */
const quotaText = new RegExp(`\\bEDQUOT\\b|system error -${constants.errno.EDQUOT}\\b|(?:Dis[kc] q|: Q)uota exceeded`)
const fullText = /\bENOSPC\b|No space left on device|not enough space on the disk/

const textOf = (error: unknown) => `${(error as { code?: unknown } | null)?.code} ${messageOf(error)}`

/** Whether an error of Node.js or LevelDB, or one that quotes it, reports an exceeded quota. */
export const isOverQuota = (error: unknown): boolean => quotaText.test(textOf(error))

/** Like `isOverQuota`, but a full disk counts too. */
export const isDiskFull = (error: unknown): boolean => fullText.test(textOf(error)) || isOverQuota(error)
