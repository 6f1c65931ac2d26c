/**
 * The command `init`, which lets the next start in an empty data directory create a cluster or store.
 *
 * Invariant: it fails on a directory that has a store, so a script that runs it at every start fails at the first
 * restart, long before a volume is lost.
 */
import { InvalidArgumentError, RefusedError } from '../base/errors.js'
import { systemRuntime } from '../base/runtime.js'
import { absoluteSetting } from '../node/absolute-paths.js'
import type { Command } from './command.js'

export const init: Command = {
  usage: '<directory>',
  summary: 'Confirms, once, that an empty data directory is meant to start a new cluster or store. It deletes nothing.',
  options: {},
  arguments: 1,
  examples: ['quorate init ./data/a'],
  run: async ([directory]) => {
    if (directory === '') throw new InvalidArgumentError('Expected the path of a data directory, got an empty string')
    const location = absoluteSetting('The directory', directory!)
    const [{ createInitFile }, { holdsStore }] = await Promise.all([
      import('../engine/directory/directory.js'),
      import('../engine/storage/metadata/remains.js'),
    ])
    if (await holdsStore(systemRuntime, location))
      throw new RefusedError(
        'NOT_EMPTY',
        `${location} has a store already, which starts without this command. Never run it at every start, because a lost volume would then go unnoticed`,
      )
    await createInitFile(location)
    return `${location} may now start a new cluster or store`
  },
}
