/** Reads the encryption keys of an archive from the environment. They are no flag, which other users could see. */
import { readFileSync } from 'node:fs'
import { InvalidArgumentError } from '../base/errors.js'

/** An empty value counts as an invalid key, because ignoring it would turn the encryption off. */
export function archiveKeysOf(environment: NodeJS.ProcessEnv): string | undefined {
  const { QUORATE_ARCHIVE_KEY: keys, QUORATE_ARCHIVE_KEY_FILE: path } = environment
  if (keys !== undefined && path)
    throw new InvalidArgumentError('Expected either QUORATE_ARCHIVE_KEY or QUORATE_ARCHIVE_KEY_FILE, but not both')
  return path ? readKeyFile(path) : keys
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
