/** The command `compile`, which builds quorate's LevelDB (native/compile.mjs) into the installed package. */
import { packageFileUrl } from '../base/package-files.js'
import type { Command } from './command.js'
import { interruptible } from './interruption.js'

interface Compiler {
  compile(options: { force: boolean; signal: AbortSignal }): Promise<string>
}

export const compile: Command = {
  usage: '',
  options: {},
  arguments: 0,
  examples: ['quorate compile'],
  run: async (_arguments, _cliOptions, print) => {
    const compiler: Compiler = await import(packageFileUrl('native/compile.mjs').href)
    const path = await interruptible('signal', (signal) => compiler.compile({ force: true, signal }))
    await print(`compiled ${path}; processes use it from their next start`)
    return 0
  },
}
