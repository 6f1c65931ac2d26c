/**
 * Workspace owns a temporary directory and the child processes that work in it. The demo and the benchmarks use it to
 * run several real processes.
 *
 * 1. Neither the children nor the directory outlive the program after success, failure, Ctrl-C or SIGTERM.
 * 2. The children exit even if this process gets SIGKILL. A Node.js child sees its IPC channel close (see child.ts),
 *    and any other program is supervised by a shell that sees its stdin close.
 * 3. Only processes started here are ever signalled, each by its own pid.
 */

import { type ChildProcess, fork, spawn } from 'node:child_process'
import { randomInt } from 'node:crypto'
import { createWriteStream, mkdtempSync, rmSync } from 'node:fs'
import { createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { Reply, Request } from './child.js'

/** How long a child has to exit before it is killed. */
const gracePeriodMs = 5_000

/** A Node.js child process that handles commands (see `serve` in child.ts). */
export class ChildHandle {
  readonly name: string
  readonly #process: ChildProcess
  readonly #waiting = new Map<number, { resolve(value: unknown): void; reject(error: Error): void }>()
  readonly #onNotification: (notify: unknown) => void
  #nextId = 1
  #exited: Promise<void>
  #hasExited = false

  constructor(name: string, process: ChildProcess, onNotification: (notify: unknown) => void) {
    this.name = name
    this.#process = process
    this.#onNotification = onNotification
    process.on('message', (message) => this.#onMessage(message as Reply))
    this.#exited = new Promise((resolve) => {
      process.once('exit', (exitCode, signal) => {
        this.#hasExited = true
        const error = new Error(`Process ${name} exited (${signal ?? `exit code ${exitCode}`})`)
        for (const { reject } of this.#waiting.values()) reject(error)
        this.#waiting.clear()
        resolve()
      })
    })
  }

  /** Resolves when the process has exited. */
  get exited(): Promise<void> {
    return this.#exited
  }

  get hasExited(): boolean {
    return this.#hasExited
  }

  /** Runs a command in the child and resolves to its result. Rejects if the command throws or the child exits. */
  call<Result>(command: string, argument?: unknown): Promise<Result> {
    return new Promise<Result>((resolve, reject) => {
      if (this.#hasExited) return reject(new Error(`Process ${this.name} has exited`))
      const id = this.#nextId++
      this.#waiting.set(id, { resolve: resolve as (value: unknown) => void, reject })
      this.#process.send({ id, command, argument } satisfies Request, (error) => {
        if (error === null) return
        this.#waiting.delete(id)
        reject(error)
      })
    })
  }

  /** Sends SIGKILL, so the child cannot flush or notify anything. Resolves when the process has exited. */
  async kill(): Promise<void> {
    if (!this.#hasExited) this.#process.kill('SIGKILL')
    await this.#exited
  }

  /** Closes the IPC channel, which makes the child shut down cleanly. Kills it after `gracePeriodMs`. */
  async stop(): Promise<void> {
    if (this.#process.connected) this.#process.disconnect()
    const timer = setTimeout(() => this.#process.kill('SIGKILL'), gracePeriodMs)
    await this.#exited
    clearTimeout(timer)
  }

  #onMessage(reply: Reply): void {
    if (reply.id === 0) {
      this.#onNotification(reply.result)
      return
    }
    const waiting = this.#waiting.get(reply.id)
    this.#waiting.delete(reply.id)
    if (reply.error === undefined) waiting?.resolve(reply.result)
    else waiting?.reject(new Error(`In process ${this.name}: ${reply.error}`))
  }
}

export class Workspace {
  /** The temporary directory. */
  readonly directory: string
  readonly #children = new Set<ChildHandle>()
  /** The shells that supervise external programs. Closing a shell's stdin stops its program. */
  readonly #programs = new Set<ChildProcess>()
  readonly #onExit = () => this.#cleanUpSync()
  readonly #onSignal = (signal: NodeJS.Signals) => {
    process.stderr.write(`\n${signal}: stopping\n`)
    void this.close().finally(() => process.exit(signal === 'SIGINT' ? 130 : 143))
  }

  constructor(name: string) {
    this.directory = mkdtempSync(join(tmpdir(), `${name}-`))
    process.on('exit', this.#onExit)
    process.once('SIGINT', this.#onSignal)
    process.once('SIGTERM', this.#onSignal)
  }

  /**
   * Starts a Node.js program that uses `serve` of child.ts, and waits until it is ready for commands. `node` is the
   * command that starts Node.js, for example in another network namespace.
   */
  async fork(
    name: string,
    program: URL,
    options: {
      argument?: unknown
      node?: readonly [string, ...string[]]
      onNotification?: (notify: unknown) => void
    } = {},
  ): Promise<ChildHandle> {
    const { argument, onNotification = () => {} } = options
    const [execPath, ...execArgv] = options.node ?? [process.execPath, ...process.execArgv]
    const childProcess = fork(program, [JSON.stringify(argument ?? null)], {
      execPath,
      execArgv,
      // In its own process group, the child does not get Ctrl-C. This process does, and stops its children cleanly.
      detached: true,
      stdio: ['ignore', 'inherit', 'inherit', 'ipc'],
      serialization: 'advanced',
    })
    const child = new ChildHandle(name, childProcess, onNotification)
    this.#children.add(child)
    void child.exited.then(() => this.#children.delete(child))
    await child.call('ready')
    return child
  }

  /** Starts an external program and returns a handle to stop it. Its output goes to `<name>.log` in the directory. */
  spawn(name: string, command: string, args: readonly string[]): { stop(): Promise<void> } {
    // `read` returns when our end of the pipe closes, on `stop` or when this process dies. The shell then kills the
    // program, which is its child.
    const watch = '"$@" & child=$!; read -r _; kill "$child"; wait "$child"'
    const shell = spawn('/bin/sh', ['-c', watch, 'sh', command, ...args], {
      cwd: this.directory,
      detached: true,
      stdio: ['pipe', 'pipe', 'pipe'],
    })
    const log = createWriteStream(join(this.directory, `${name}.log`), { flags: 'a' })
    shell.stdout.pipe(log, { end: false })
    shell.stderr.pipe(log, { end: false })
    this.#programs.add(shell)
    const ended = new Promise<void>((resolve) => {
      shell.once('close', () => {
        this.#programs.delete(shell)
        log.end(resolve)
      })
    })
    return {
      stop: async () => {
        shell.stdin.end()
        await ended
      },
    }
  }

  /** Stops every child and removes the directory. Idempotent. */
  async close(): Promise<void> {
    process.off('SIGINT', this.#onSignal)
    process.off('SIGTERM', this.#onSignal)
    const programs = [...this.#programs].map(
      (program) =>
        new Promise((resolve) => {
          program.once('close', resolve)
          program.stdin?.end()
        }),
    )
    await Promise.all([...[...this.#children].map((child) => child.stop()), ...programs])
    this.#cleanUpSync()
    process.off('exit', this.#onExit)
  }

  /** Cleans up synchronously, as a last resort when the process exits without `close`. */
  #cleanUpSync(): void {
    for (const child of this.#children) void child.kill()
    for (const program of this.#programs) program.stdin?.destroy()
    rmSync(this.directory, { recursive: true, force: true, maxRetries: 5 })
  }
}

/**
 * Ports come from below the range that the system assigns by itself, so no outgoing connection takes one before it is
 * used. Test files that run side by side each have a lane (scripts/test.mjs), and each lane has its own ports.
 */
const portsPerLane = 2500
const firstPort = 10_000 + portsPerLane * Number(process.env['QUORATE_TEST_LANE'] ?? randomInt(8))
let portOffset = randomInt(portsPerLane)
/** The only one of these ports to which `fetch` and browsers refuse to connect. */
const blockedPort = 10_080

/** Returns addresses on 127.0.0.1 whose ports are currently free. */
export async function freeAddresses(count: number): Promise<string[]> {
  const addresses: string[] = []
  while (addresses.length < count) {
    const port = firstPort + (portOffset++ % portsPerLane)
    if (port !== blockedPort && (await isFree(port))) addresses.push(`127.0.0.1:${port}`)
  }
  return addresses
}

function isFree(port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const server = createServer()
    server.once('error', () => resolve(false))
    server.listen({ host: '127.0.0.1', port }, () => server.close(() => resolve(true)))
  })
}
