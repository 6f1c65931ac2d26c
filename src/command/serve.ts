/**
 * The commands that start a node: `serve` runs a member of a cluster without an application (serve-node.ts), and `init`
 * lets the next start in an empty data directory create a cluster or store.
 *
 * Invariant: `init` fails on a directory that has a store, so a script that runs it at every start fails at the first
 * restart, long before a volume is lost.
 */

import { InvalidArgumentError, RefusedError } from '../base/errors.js'
import { systemRuntime } from '../base/runtime.js'
import { absoluteSetting } from '../node/absolute-paths.js'
import { serveFlags, serveOptions } from '../node/environment/setting-table.js'
import type { Command } from './command.js'

export const serve: Command = {
  usage: '--id <id> --bootstrap <id>,…',
  options: serveOptions,
  flags: serveFlags,
  arguments: 0,
  examples: [
    'quorate serve --id a --bootstrap a,b,c --http 8080',
    'quorate serve --id d --listen 7004 --seeds 127.0.0.1:7001',
    'quorate serve --bootstrap a --restore ./monday',
    'QUORATE_SECRET=… quorate serve --id c --bootstrap a=10.0.0.1:7000,b=10.0.0.2:7000,c=10.0.0.3:7000',
  ],
  run: async (_, cliOptions) => {
    const { serveNode } = await import('./serve-node.js')
    await serveNode(cliOptions)
    return 0
  },
}

export const init: Command = {
  usage: '<directory>',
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
