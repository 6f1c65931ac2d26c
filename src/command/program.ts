/** Runs the command line of this process: it connects the command to the standard streams, and ends the process. */
import { once } from 'node:events'
import { logToStandardError } from '../base/console.js'
import { oneLine, printableLines } from '../base/printable.js'
import { systemRuntime } from '../base/runtime.js'
import { describeError, runCommand } from './command.js'
import { commands } from './commands.js'
import { interrupt, OutputClosed, Stopped } from './interruption.js'

const lateEmitMs = 1000
const argv = process.argv.slice(2)
const report = (text: string) => process.stderr.write(`${oneLine(`quorate ${argv[0]}: ${text}`)}\n`)

function exit(reason: unknown): never {
  if (!(reason instanceof Stopped)) {
    report(describeError(reason))
    process.exit(1)
  }
  const { signal, exitCode } = reason
  // This is the last listener, so the others have removed their files by then.
  if (signal !== undefined && process.platform !== 'win32') process.on('exit', () => process.kill(process.pid, signal))
  process.exit(exitCode)
}

/** Ends the process, after the command has cleaned up if it needs to. */
const stop = (reason: unknown) => interrupt(reason) || exit(reason)
const onStall = () => stop(new Error('The command cannot finish: it waits for a promise that never settles'))

export async function runProgram(): Promise<void> {
  logToStandardError()
  process.stdout.on('error', (error: NodeJS.ErrnoException) =>
    stop(error.code === 'EPIPE' ? new OutputClosed(error.message, Number(process.exitCode ?? 0)) : error),
  )
  // A message that nobody reads is no reason to abandon the work.
  process.stderr.on('error', () => {})
  // A job's module can throw from a timer, or leave a rejection unhandled.
  process.on('uncaughtException', stop)
  // Node.js prints warnings unescaped and on several lines. It has no listener if they are turned off.
  if (process.listenerCount('warning') > 0)
    process.removeAllListeners('warning').on('warning', (warning) => report(`warning: ${describeError(warning)}`))

  process.on('beforeExit', onStall)
  process.exitCode = await runCommand(commands, argv, {
    out: (text) => {
      const hasCapacity = process.stdout.write(`${process.stdout.isTTY ? printableLines(text) : text}\n`)
      return hasCapacity ? undefined : once(process.stdout, 'drain')
    },
    error: (line) => process.stderr.write(`${line}\n`),
  }).catch(exit)
  process.off('beforeExit', onStall)
  // A job's module may have left a timer or a connection open, so the commands that load one exit explicitly. A filter
  // first gives it a moment, in which a late `emit` still fails the command.
  if (['run', 'map', 'reduce'].includes(argv[0]!)) {
    for (const stream of [process.stdout, process.stderr])
      if (stream.writableLength > 0) await new Promise((resolve) => stream.write('', resolve))
    if (argv[0] === 'run') process.exit()
    systemRuntime.schedule(lateEmitMs, () => process.exit())
  }
}
