#!/usr/bin/env node
/** `npx quorate`: the program. */
import { once } from 'node:events'
import { logToStandardError } from '../base/console.js'
import { runCommand } from './command.js'
import { commands } from './commands.js'

logToStandardError()
// Whoever read the output, like `head`, has enough.
process.stdout.on('error', (error: NodeJS.ErrnoException) => {
  if (error.code !== 'EPIPE') throw error
  process.exit()
})
process.exitCode = await runCommand(commands, process.argv.slice(2), {
  out: (line) => (process.stdout.write(`${line}\n`) ? undefined : once(process.stdout, 'drain')),
  error: (line) => process.stderr.write(`${line}\n`),
})
// The module of a job may have left a timer or a connection open. A filter waits for those: they may still emit.
if (process.argv[2] === 'run') {
  for (const stream of [process.stdout, process.stderr])
    if (stream.writableLength > 0) await new Promise((resolve) => stream.write('', resolve))
  process.exit()
}
