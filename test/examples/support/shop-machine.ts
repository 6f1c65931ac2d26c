/**
 * ShopMachine runs examples/shop on a volume of its own. It offers only what an operator has: variables, signals, files
 * and HTTP.
 */
import { type ChildProcess, execFile } from 'node:child_process'
import { cp, rm, statfs, symlink } from 'node:fs/promises'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import { freeAddresses } from '../../../scripts/workspace.js'
import { SmallDisk } from '../../processes/support/small-disk.js'
import { type ExitStatus, isRunning, killChild, spawnChild } from '../../support/child.js'
import { until } from '../../support/conditions.js'
import type { Reaper } from '../../support/reaper.js'
import { lastRelease, releaseCommits, releasedFiles, transpile } from '../../support/released-build.js'

const run = promisify(execFile)
const currentShop = fileURLToPath(new URL('../../../examples/shop/server.js', import.meta.url))
export const volumeBytes = 256 * 1024 ** 2

/** Returns the path of the last release's shop, which imports that release. */
export async function releasedShop(context: Mocha.Context): Promise<string> {
  const extract = await releasedFiles(context, releaseCommits[lastRelease], {
    name: 'shop-server',
    paths: ['src', 'examples/shop', 'package.json'],
    async prepare(directory) {
      for (const sources of ['src', 'examples']) await transpile(directory, sources)
      await symlink('src', join(directory, 'dist/bundle'))
    },
  })
  return join(extract, 'dist/examples/shop/server.js')
}

/** Sends a request, which is a POST if it has a body. The status is 0 if there is no response. */
async function request(url: string, body?: object): Promise<{ status: number; text: string }> {
  try {
    // The released shop does not exit while a connection is being reused.
    const headers = { connection: 'close' }
    const response = await fetch(url, { headers, ...(body && { method: 'POST', body: JSON.stringify(body) }) })
    return { status: response.status, text: await response.text() }
  } catch (error) {
    return { status: 0, text: String(error) }
  }
}

export class ShopMachine {
  /** Its first letter is the zone. */
  readonly id: string
  readonly address: string
  readonly location: string
  /** The standard error of all its processes. */
  log = ''
  readonly #shopAddress: string
  readonly #statusAddress: string
  readonly #disk: SmallDisk
  readonly #reaper: Reaper
  #child: ChildProcess | undefined

  private constructor(id: string, addresses: string[], disk: SmallDisk, reaper: Reaper) {
    this.id = id
    this.address = addresses[0]!
    this.#shopAddress = addresses[1]!
    this.#statusAddress = addresses[2]!
    this.location = join(disk.location, 'data')
    this.#disk = disk
    this.#reaper = reaper
  }

  /** Returns null if this process may not mount. */
  static async create(id: string, directory: string, reaper: Reaper): Promise<ShopMachine | null> {
    const disk = await SmallDisk.mount(join(directory, id), volumeBytes, reaper)
    return disk && new ShopMachine(id, await freeAddresses(3), disk, reaper)
  }

  /** Starts a shop, by default the current one, and waits for nothing but its readiness probe. */
  async start(variables: NodeJS.ProcessEnv, program = currentShop): Promise<void> {
    this.#spawn(program, {
      QUORATE_ID: this.id,
      QUORATE_ZONE: this.id[0],
      QUORATE_DATA: this.location,
      QUORATE_LISTEN: this.address,
      QUORATE_HTTP: this.#statusAddress,
      ...variables,
    })
    await this.waitFor(() => this.probe('/ready'), 200)
  }

  #spawn(program: string, variables: NodeJS.ProcessEnv): void {
    const env = { PORT: this.#shopAddress.split(':')[1], ...variables }
    this.#child = spawnChild(process.execPath, [program], { env, reaper: this.#reaper })
    this.#child.stderr!.on('data', (text) => (this.log += text))
  }

  send(path: string, body?: object) {
    return request(`http://${this.#shopAddress}${path}`, body)
  }

  probe(path: string) {
    return request(`http://${this.#statusAddress}${path}`)
  }

  /** Repeats a request until it has a status. Fails if the process exits, because no supervisor restarts it. */
  waitFor(send: () => ReturnType<typeof request>, status: number): Promise<void> {
    const hasStatus = async () => {
      if (!isRunning(this.#child!)) throw new Error(`${this.id} has exited`)
      return (await send()).status === status
    }
    return until(hasStatus, async () => [this.id, status, await send()], undefined, 100)
  }

  async stop(signal: NodeJS.Signals): Promise<ExitStatus> {
    const exit = killChild(this.#child!, signal)
    await until(() => !isRunning(this.#child!), `the exit of ${this.id}`)
    return exit
  }

  /** Kills the process, and leaves an empty volume. */
  async lose(): Promise<void> {
    await this.stop('SIGKILL')
    await rm(this.location, { recursive: true })
  }

  /** Copies the directory of the running process at one instant, like a snapshot of its volume. */
  async copyDisk(target: string): Promise<void> {
    this.#child!.kill('SIGSTOP')
    await cp(this.location, target, { recursive: true }).finally(() => this.#child!.kill('SIGCONT'))
  }

  /** Lets another program's file grow until only `leftBytes` are free. */
  async fillDisk(leftBytes: number): Promise<void> {
    const { bsize, bavail } = await statfs(this.#disk.location)
    const bytes = leftBytes === 0 ? volumeBytes : bsize * bavail - leftBytes
    await run('sh', ['-c', `head -c ${bytes} /dev/zero >>filler`], { cwd: this.#disk.location }).catch((error) => {
      if (leftBytes > 0 || !/No space left/.test(error.message)) throw error
    })
  }

  freeDisk(): Promise<void> {
    return rm(join(this.#disk.location, 'filler'))
  }

  async close(): Promise<void> {
    if (this.#child !== undefined) await this.stop('SIGKILL')
    await this.#disk.close()
  }
}
