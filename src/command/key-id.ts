/** The command `key-id`, which shows which keys are configured without revealing them. */
import { keysOf } from '../backup/archive/settings.js'
import { InvalidArgumentError } from '../base/errors.js'
import { encryptionIn } from '../node/environment/archive-key.js'
import type { Command } from './command.js'

export const keyId: Command = {
  usage: '',
  summary: 'Prints the id of each encryption key in QUORATE_ARCHIVE_KEY or QUORATE_ARCHIVE_KEY_FILE, in their order.',
  options: {},
  arguments: 0,
  examples: ['quorate key-id'],
  run: async () => {
    const keys = keysOf(encryptionIn(process.env))
    if (keys.length === 0) throw new InvalidArgumentError('Expected QUORATE_ARCHIVE_KEY or QUORATE_ARCHIVE_KEY_FILE')
    return keys.map((await import('../backup/archive/envelope.js')).keyIdOf).join('\n')
  },
}
