/**
 * A child process or worker thread that opens data directories on command. This file is also the program that it runs.
 *
 * The response to each command is `open`, `closed`, or an error code.
 */
import { type ChildProcess, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { fileURLToPath } from 'node:url'
import { parentPort, Worker } from 'node:worker_threads'
import { openDirectory } from '../../../src/engine/directory/directory.js'
import { type LockFile, lockFile } from '../../../src/engine/directory/file-lock.js'
import { directoryKinds } from '../../../src/engine/migrations/upgrade.js'
import { openLocal } from '../../../src/index.js'
import { forkChild, killChild, nextMessage, sendTo, spawnChild } from '../../support/child.js'

const file = fileURLToPath(import.meta.url)
const isolation = ['--map-root-user', '--fork', '--kill-child', '--pid', '--net', '--mount-proc']
/** The argument that makes this file run as the program. */
const role = 'folder-opener'

const failToLoad = () => {
  throw new Error('Error relocating fs-native-extensions.node: fcntl64: symbol not found')
}

/** The locking methods. Each is selected by disabling the methods that take precedence over it. */
export const lockMethods = {
  extension: (descriptor) => lockFile(descriptor),
  program: (descriptor) => lockFile(descriptor, failToLoad),
  none: (descriptor) => lockFile(descriptor, failToLoad, 'no-such-program'),
} satisfies Record<string, LockFile>

/** Without `method`, the command opens a whole store. */
type Command = { readonly open: string; readonly method?: keyof typeof lockMethods } | 'close'

export class Opener {
  readonly #peer: ChildProcess | Worker

  constructor(peer: ChildProcess | Worker) {
    this.#peer = peer
  }

  static process(): Opener {
    return new Opener(forkChild(file, [role]))
  }

  static thread(): Opener {
    return new Opener(new Worker(file, { argv: [role] }))
  }

  /** Whether this machine lets `container` create its namespaces. */
  static canIsolate(): boolean {
    return spawnSync('unshare', [...isolation, 'true']).status === 0
  }

  /** Starts a process isolated as in a container, with its own process ids, network and mounts. */
  static container(): Opener {
    const program = [process.execPath, file, role]
    return new Opener(
      spawnChild('unshare', [...isolation, ...program], { stdio: ['ignore', 'inherit', 'inherit', 'ipc'] }),
    )
  }

  open(location: string, method?: keyof typeof lockMethods): Promise<string> {
    return this.#request({ open: location, ...(method === undefined ? {} : { method }) })
  }

  close(): Promise<string> {
    return this.#request('close')
  }

  /** Stops the peer without any cleanup: a process with SIGKILL, a thread with `terminate`. */
  async kill(): Promise<void> {
    await (this.#peer instanceof Worker ? this.#peer.terminate() : killChild(this.#peer))
  }

  async #request(command: Command): Promise<string> {
    if (this.#peer instanceof Worker) {
      this.#peer.postMessage(command)
      return (await once(this.#peer, 'message'))[0]
    }
    sendTo(this.#peer, command)
    return nextMessage(this.#peer)
  }
}

/** Runs a function with an opener, and kills the opener afterwards. */
export async function withOpener<T>(opener: Opener, run: (opener: Opener) => Promise<T>): Promise<T> {
  try {
    return await run(opener)
  } finally {
    await opener.kill()
  }
}

function serve(): void {
  let opened: { close(): Promise<void> } | null = null
  const execute = async (command: Command): Promise<string> => {
    if (command === 'close') {
      await opened?.close()
      return 'closed'
    }
    const { open: location, method } = command
    opened = await (method === undefined
      ? openLocal({ location })
      : openDirectory({ location, kind: directoryKinds.local, lock: lockMethods[method] }))
    return 'open'
  }
  const response = (text: string) => (parentPort === null ? process.send!(text) : parentPort.postMessage(text))
  const onCommand = (command: Command) =>
    void execute(command).then(response, (error) => response(error.code ?? String(error)))
  if (parentPort !== null) parentPort.on('message', onCommand)
  else process.on('message', onCommand).on('disconnect', () => process.exit())
}

if (process.argv[2] === role) serve()
