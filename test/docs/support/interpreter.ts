/**
 * A shell or a script host, which executes lines from its input and prints the marker after each.
 *
 * Invariant: the process leads its own process group, which is killed when it exits.
 */
import { type ChildProcessWithoutNullStreams, spawn } from 'node:child_process'
import { EventEmitter, once } from 'node:events'

export const marker = '-- end of block --'

export class Interpreter {
  readonly #process: ChildProcessWithoutNullStreams
  readonly #changes = new EventEmitter()
  readonly #timeoutMs: number
  #output = ''
  #errors = ''
  #exitCode: number | string | undefined

  constructor(program: string, args: string[], cwd: string, env: NodeJS.ProcessEnv, timeoutMs = 300_000) {
    this.#timeoutMs = timeoutMs
    this.#process = spawn(program, args, { cwd, env, detached: true })
    this.#process.stdout.setEncoding('utf8').on('data', (text) => {
      this.#output += text
      this.#changes.emit('change')
    })
    this.#process.stderr.setEncoding('utf8').on('data', (text) => {
      this.#errors += text
    })
    // Background programs would keep the pipes open, and so delay the event "close".
    this.#process.on('exit', () => this.kill())
    this.#process.on('close', (code, signal) => {
      this.#exitCode = code ?? signal!
      this.#changes.emit('change')
    })
  }

  /** Executes one line, and resolves to its standard output. */
  async run(line: string, place: string): Promise<string> {
    this.#output = ''
    if (this.#exitCode !== undefined)
      throw new Error(`${place} was not run: its process exited with ${this.#exitCode}\n${this.#errors}`)
    this.#process.stdin.write(`${line}\n`)
    await this.#until(() => this.#output.includes(marker), place)
    return this.#output.slice(0, this.#output.indexOf(marker))
  }

  async end(place: string): Promise<void> {
    this.#process.stdin.end()
    await this.#until(() => this.#exitCode === 0, place)
  }

  kill(): void {
    try {
      process.kill(-this.#process.pid!, 'SIGKILL')
    } catch {
      // The group has no processes left.
    }
  }

  async #until(condition: () => boolean, place: string): Promise<void> {
    const signal = AbortSignal.timeout(this.#timeoutMs)
    while (!condition()) {
      if (signal.aborted || this.#exitCode !== undefined) {
        const problem = signal.aborted ? 'did not finish' : `exited with ${this.#exitCode}`
        throw new Error(`${place} ${problem}\n${this.#output}\n${this.#errors}`)
      }
      await once(this.#changes, 'change', { signal }).catch(() => {})
    }
  }
}
