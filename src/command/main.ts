#!/usr/bin/env node
/** The executable behind `npx quorate`. */
import { once } from 'node:events'
import { logToStandardError } from '../base/console.js'
import { runCommand } from './command.js'
import { commands } from './commands.js'

logToStandardError()
// EPIPE means that the reader, such as `head`, wants no more output.
process.stdout.on('error', (error: NodeJS.ErrnoException) => {
  if (error.code !== 'EPIPE') throw error
  process.exit()
})
process.exitCode = await runCommand(commands, process.argv.slice(2), {
  out: (line) => (process.stdout.write(`${line}\n`) ? undefined : once(process.stdout, 'drain')),
  error: (line) => process.stderr.write(`${line}\n`),
})
// A job's module may have left a timer or a connection open, so `run` exits explicitly. The filters wait instead,
// because the module may still emit.
if (process.argv[2] === 'run') {
  for (const stream of [process.stdout, process.stderr])
    if (stream.writableLength > 0) await new Promise((resolve) => stream.write('', resolve))
  process.exit()
}
