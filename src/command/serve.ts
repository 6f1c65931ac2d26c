/** The command `serve`, which runs a member of a cluster without an application (serve-node.ts). */

import { serveFlags, serveOptions } from '../node/environment/setting-table.js'
import type { Command } from './command.js'

export const serve: Command = {
  usage: '--id <id> --bootstrap <id>,…',
  summary: 'Runs a node until SIGTERM or Ctrl-C. Each flag has an environment variable, such as QUORATE_DATA.',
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
