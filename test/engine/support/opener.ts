/**
 * Somebody else who opens data folders as told: another process, or a worker thread. This file is also the program that
 * runs there.
 *
 * What came of a command is its answer: `open`, `closed`, or the code of the error.
 */
import { type ChildProcess, fork, spawn } from 'node:child_process'
import { once } from 'node:events'
import { fileURLToPath } from 'node:url'
import { parentPort, Worker } from 'node:worker_threads'
import { openFolder } from '../../../src/engine/storage/directory/directory.js'
import { type LockFile, lockFile } from '../../../src/engine/storage/directory/file-lock.js'
import { folderKinds } from '../../../src/engine/storage/directory/upgrade.js'
import { openLocal } from '../../../src/index.js'

const file = fileURLToPath(import.meta.url)
/** The argument that makes this file the program. */
const role = 'folder-opener'

const loadNothing = () => {
  throw new Error('Error relocating fs-native-extensions.node: fcntl64: symbol not found')
}

/** The ways to lock, each by taking away what comes before it. */
export const ways = {
  extension: (descriptor) => lockFile(descriptor),
  program: (descriptor) => lockFile(descriptor, loadNothing),
  table: (descriptor) => lockFile(descriptor, loadNothing, 'no-such-program'),
} satisfies Record<string, LockFile>

/** Without a way: a whole store. */
type Command = { readonly open: string; readonly way?: keyof typeof ways } | 'close'

export class Opener {
  readonly #peer: ChildProcess | Worker

  constructor(peer: ChildProcess | Worker) {
    this.#peer = peer
  }

  static process(): Opener {
    return new Opener(fork(file, [role]))
  }

  static thread(): Opener {
    return new Opener(new Worker(file, { argv: [role] }))
  }

  /** A process as in a container: it sees no other process, no network, and mounts of its own. */
  static container(): Opener {
    const program = [process.execPath, file, role]
    const apart = ['--map-root-user', '--fork', '--kill-child', '--pid', '--net', '--mount-proc']
    return new Opener(spawn('unshare', [...apart, ...program], { stdio: ['ignore', 'inherit', 'inherit', 'ipc'] }))
  }

  open(location: string, way?: keyof typeof ways): Promise<string> {
    return this.#tell({ open: location, ...(way === undefined ? {} : { way }) })
  }

  close(): Promise<string> {
    return this.#tell('close')
  }

  /** Ends it, without any chance to tidy up: by SIGKILL, or by `terminate` for a thread. */
  async end(): Promise<void> {
    if (this.#peer instanceof Worker) {
      await this.#peer.terminate()
      return
    }
    if (this.#peer.exitCode !== null || this.#peer.signalCode !== null) return
    const ended = once(this.#peer, 'exit')
    this.#peer.kill('SIGKILL')
    await ended
  }

  async #tell(command: Command): Promise<string> {
    const answer = once(this.#peer, 'message')
    if (this.#peer instanceof Worker) this.#peer.postMessage(command)
    else this.#peer.send(command)
    return (await answer)[0]
  }
}

/** Runs a function with somebody else, who is gone afterwards. */
export async function withOpener<T>(opener: Opener, run: (opener: Opener) => Promise<T>): Promise<T> {
  try {
    return await run(opener)
  } finally {
    await opener.end()
  }
}

function serve(): void {
  let opened: { close(): Promise<void> } | null = null
  const obey = async (command: Command): Promise<string> => {
    if (command === 'close') {
      await opened?.close()
      return 'closed'
    }
    const { open: location, way } = command
    opened = await (way === undefined
      ? openLocal({ location })
      : openFolder({ location, kind: folderKinds.local, lock: ways[way] }))
    return 'open'
  }
  const answer = (text: string) => (parentPort === null ? process.send!(text) : parentPort.postMessage(text))
  const onCommand = (command: Command) =>
    void obey(command).then(answer, (error) => answer(error.code ?? String(error)))
  if (parentPort !== null) parentPort.on('message', onCommand)
  else process.on('message', onCommand).on('disconnect', () => process.exit())
}

if (process.argv[2] === role) serve()
