/**
 * Starts the threads of a node, whatever options Node.js was started with.
 *
 * Invariant: no thread uses `parentPort`, because Node.js (under `--watch`) and preloaded modules post to it too.
 */
import { Worker, type WorkerOptions } from 'node:worker_threads'
import { flagsWithoutPreloads } from './node-flags.js'

/**
 * Starts a thread that runs a module. If the module cannot be loaded, the worker emits `error`. The application's
 * preloaded modules, such as a tracer that opens a port, do not run again. `needsPreloads` is for a thread that imports
 * the application's code, which may need a loader.
 */
export function startThread(entry: URL, options: WorkerOptions, needsPreloads = false): Worker {
  // A file as the entry point would conflict with an inherited `--input-type`. The rejection must end the thread even
  // under `--unhandled-rejections=warn`.
  const program = `import(${JSON.stringify(entry)}).catch((error) => setImmediate(() => { throw error }))`
  // Under Yarn's Plug'n'Play no import works without the preloads.
  const flags = needsPreloads || process.versions.pnp !== undefined ? undefined : flagsWithoutPreloads()
  if (flags === undefined) return new Worker(program, { ...options, eval: true })
  return startWithFlags(program, { ...options, eval: true, env: { ...process.env, NODE_OPTIONS: '' } }, flags)
}

/**
 * A thread refuses the options of the whole process, such as `--use-openssl-ca`, which apply to it anyway. They differ
 * between versions, and Node.js lists them nowhere but in its error.
 */
function startWithFlags(program: string, options: WorkerOptions, execArgv: string[]): Worker {
  try {
    return new Worker(program, { ...options, execArgv })
  } catch (error) {
    const { code, message } = error as NodeJS.ErrnoException
    const accepted = execArgv.filter((flag) => !`${message},`.includes(` ${flag},`))
    if (code !== 'ERR_WORKER_INVALID_EXEC_ARGV' || accepted.length === execArgv.length) throw error
    return startWithFlags(program, options, accepted)
  }
}
