/** The command `totals`, which lists the totals of views with their state and lag, and drops them. */
import { storeOptions } from './client.js'
import type { Command } from './command.js'
import { listOrDrop } from './list-or-drop.js'

export const totals: Command = {
  usage: '[<view prefix>] --seeds <address>,…',
  options: {
    ...storeOptions,
    drop: 'drop the totals with this name from the view, in whose prefix * matches any text; exits with 1 if there are none',
    json: 'print each line as JSON',
  },
  flags: ['json'],
  arguments: 0,
  more: 1,
  examples: [
    'quorate totals --seeds 127.0.0.1:7001',
    'quorate totals orders/ --drop spending --seeds 127.0.0.1:7001',
    "quorate totals 'tenants/*/orders/' --drop spending --seeds 127.0.0.1:7001",
  ],
  run: async (...args) => listOrDrop(await import('./totals-actions.js'))(...args),
}
