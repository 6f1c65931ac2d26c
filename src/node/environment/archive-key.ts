/** Reads the encryption keys of archives and backups from the environment. They are no flag, which other users could see. */
import { readFileSync } from 'node:fs'
import type { EncryptionOptions } from '../../base/archive-types.js'
import { InvalidArgumentError } from '../../base/errors.js'

export function archiveKeysOf(environment: NodeJS.ProcessEnv): string | undefined {
  const { QUORATE_ARCHIVE_KEY: keys, QUORATE_ARCHIVE_KEY_FILE: path } = environment
  if (keys !== undefined && path !== undefined)
    throw new InvalidArgumentError('Expected either QUORATE_ARCHIVE_KEY or QUORATE_ARCHIVE_KEY_FILE, but not both')
  return path === undefined ? keys : readKeyFile(path)
}

/** The option for the calls of a command. */
export function encryptionIn(environment: NodeJS.ProcessEnv): EncryptionOptions {
  const encryptionKey = archiveKeysOf(environment)
  return encryptionKey === undefined ? {} : { encryptionKey }
}

function readKeyFile(path: string): string {
  try {
    const content = readFileSync(path)
    // PowerShell writes UTF-16.
    return content.toString(content[0] === 0xff && content[1] === 0xfe ? 'utf16le' : 'utf8')
  } catch (error) {
    // The path is left out, because it may be a key in the wrong variable.
    const { code } = error as NodeJS.ErrnoException
    throw new InvalidArgumentError(`The file in QUORATE_ARCHIVE_KEY_FILE cannot be read: ${code}`)
  }
}
