/**
 * ShopMachine runs examples/shop on a volume of its own. It offers only what an operator has: variables, signals, files
 * and HTTP.
 */
import { type ChildProcess, execFile } from 'node:child_process'
import { cp, rename, rm, statfs, symlink } from 'node:fs/promises'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import { freeAddresses } from '../../../scripts/workspace.js'
import { SmallDisk } from '../../processes/support/small-disk.js'
import { type ExitStatus, isRunning, killChild, spawnChild } from '../../support/child.js'
import { until } from '../../support/conditions.js'
import type { Reaper } from '../../support/reaper.js'
import { build, lastRelease, releaseCommits, releasedFiles, transpile } from '../../support/released-build.js'

const run = promisify(execFile)
const currentShop = fileURLToPath(new URL('../../../examples/shop/server.js', import.meta.url))
export const volumeBytes = 256 * 1024 ** 2
/** How long a process that keeps running must stand by a refusal. That covers two of its checks of the archive. */
const refusalMs = 5000

/** Returns the paths of the last release's command, and of its shop, which imports that release. */
export async function releasedPrograms(context: Mocha.Context): Promise<{ command: string; shop: string }> {
  const extract = await releasedFiles(context, releaseCommits[lastRelease], {
    name: 'shop-server',
    paths: ['src', 'examples/shop', 'package.json'],
    async prepare(directory) {
      await build(directory)
      await transpile(directory, 'examples')
      await symlink('src', join(directory, 'dist/bundle'))
    },
  })
  return { command: join(extract, 'dist/src/command/main.js'), shop: join(extract, 'dist/examples/shop/server.js') }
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
  /** Where the output of the last process begins in `log`. */
  #logStart = 0
  #program = currentShop
  #variables: NodeJS.ProcessEnv = {}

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

  get isRunning(): boolean {
    return this.#child !== undefined && isRunning(this.#child)
  }

  /** Starts a shop, by default the current one, and waits for nothing but its readiness probe. */
  async start(variables: NodeJS.ProcessEnv, program = currentShop): Promise<void> {
    this.#program = program
    this.#variables = { ...variables }
    this.boot()
    await this.waitFor(() => this.probe('/ready'), 200)
  }

  /** Starts the shop with the settings of its last start, as a supervisor does, and waits for nothing. */
  boot(): void {
    const env = {
      PORT: this.#shopAddress.split(':')[1],
      QUORATE_ID: this.id,
      QUORATE_ZONE: this.id[0],
      QUORATE_DATA: this.location,
      QUORATE_LISTEN: this.address,
      QUORATE_HTTP: this.#statusAddress,
      ...this.#variables,
    }
    this.#logStart = this.log.length
    this.#child = spawnChild(process.execPath, [this.#program], { env, reaper: this.#reaper })
    this.#child.stderr!.on('data', (text) => (this.log += text))
  }

  send(path: string, body?: object) {
    return request(`http://${this.#shopAddress}${path}`, body)
  }

  probe(path: string) {
    return request(`http://${this.#statusAddress}${path}`)
  }

  /** Waits until the shop listens, which can be after its store is ready, and returns its first response. */
  async firstResponse(path: string): ReturnType<typeof request> {
    let response = { status: 0, text: '' }
    await this.#poll(
      async () => {
        response = await this.send(path)
        return response.status !== 0
      },
      () => this.probe('/ready'),
    )
    return response
  }

  /**
   * Waits until the process gives this reason for not serving, in its status or as it exits. Fails if it becomes
   * ready or if the shop responds.
   */
  async refusal(reason: RegExp): Promise<void> {
    let text = ''
    let sinceMs: number | undefined
    const hasRefused = async () => {
      const [probe, shop] = await Promise.all([this.probe('/ready'), this.send('/sales')])
      if (probe.status === 200 || shop.status !== 0)
        throw new Error(`${this.id} serves instead of refusing: ${JSON.stringify({ probe, shop })}`)
      text = this.isRunning ? (await this.probe('/json')).text : this.log.slice(this.#logStart)
      if (!reason.test(text)) return false
      sinceMs ??= performance.now()
      return !this.isRunning || performance.now() - sinceMs > refusalMs
    }
    await until(hasRefused, () => [this.id, text], undefined, 100)
  }

  /** Repeats a request until it has a status. */
  waitFor(send: () => ReturnType<typeof request>, status: number): Promise<void> {
    return this.#poll(async () => (await send()).status === status, send)
  }

  /** Fails if the process exits, because no supervisor restarts it. */
  #poll(condition: () => Promise<boolean>, describe: () => Promise<unknown>): Promise<void> {
    const isMet = () => {
      if (!this.isRunning) throw new Error(`${this.id} has exited`)
      return condition()
    }
    return until(isMet, async () => [this.id, await describe()], undefined, 100)
  }

  async stop(signal: NodeJS.Signals): Promise<ExitStatus> {
    const exit = killChild(this.#child!, signal)
    await until(() => !this.isRunning, `the exit of ${this.id}`)
    return exit
  }

  /** Kills the process, and leaves an empty volume. */
  async lose(): Promise<void> {
    await this.stop('SIGKILL')
    await rm(this.location, { recursive: true })
  }

  /** Kills the process, and puts its directory out of its sight, like a volume that a reboot has not mounted. */
  async unmount(): Promise<void> {
    await this.stop('SIGKILL')
    await rename(this.location, `${this.location}-unmounted`)
  }

  /** Kills the process, and replaces the directory that it has used meanwhile with the one from before `unmount`. */
  async remount(): Promise<void> {
    await this.lose()
    await rename(`${this.location}-unmounted`, this.location)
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
