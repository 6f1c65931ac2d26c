/** Starts the threads of a node, whatever options Node.js was started with. */
import { Worker, type WorkerOptions } from 'node:worker_threads'

/** Matches an option of Node.js that runs a module before the program, with its value. */
const preloads = /(?:^|\s)(?:-r|--require|--import|--loader|--experimental-loader)(?:=|\s+)(?:"(?:\\.|[^"])*"|\S+)/g

/**
 * Starts a thread that runs a module. If the module cannot be loaded, the worker emits `error`. `needsPreloads` is for
 * a thread that imports the application's code, which may need a loader.
 */
export function startThread(entry: URL, options: WorkerOptions, needsPreloads = false): Worker {
  // A file as the entry point would conflict with an inherited `--input-type`. The rejection must end the thread even
  // under `--unhandled-rejections=warn`.
  const program = `import(${JSON.stringify(entry)}).catch((error) => setImmediate(() => { throw error }))`
  return new Worker(program, { ...options, eval: true, ...(!needsPreloads && withoutPreloads()) })
}

/**
 * Keeps the application's preloaded modules, such as a tracer that opens a port, from running again. Under Yarn's
 * Plug'n'Play no import works without them.
 */
function withoutPreloads(): WorkerOptions {
  const { NODE_OPTIONS = '' } = process.env
  const hasPreloads = [NODE_OPTIONS, process.execArgv.join(' ')].some((text) => text.search(preloads) >= 0)
  if (!hasPreloads || process.versions.pnp !== undefined) return {}
  return { execArgv: [], env: { ...process.env, NODE_OPTIONS: NODE_OPTIONS.replace(preloads, '') } }
}
