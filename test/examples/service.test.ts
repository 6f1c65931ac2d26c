import { once } from 'node:events'
import { request } from 'node:http'
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import { expect } from 'chai'
import { freeAddresses, Workspace } from '../../scripts/workspace.js'
import { killChild, spawnChild } from '../support/child.js'
import { until } from '../support/conditions.js'
import { withTempDirectory } from '../support/directories.js'

const program = fileURLToPath(new URL('../../../examples/service/server.mjs', import.meta.url))

/** Visitors that never pause would take the processor from the processes that are starting. */
const visitorPauseMs = 100

type Running = ReturnType<Workspace['spawn']>

/** One process of the service, with the state that a load balancer keeps about it. */
class Process {
  readonly #port: number
  readonly #start: () => Running
  #running: Running | null = null
  isInRotation = false
  inFlight = 0
  served = 0

  constructor(port: number, start: () => Running) {
    this.#port = port
    this.#start = start
  }

  async start(): Promise<void> {
    this.#running = this.#start()
    await until(
      async () => (await this.request('/quorate/ready').catch(() => null))?.code === 200,
      'a process that serves',
      undefined,
      100,
    )
    this.isInRotation = true
  }

  /** Drains like a load balancer: stops sending requests, waits for those in flight, and then stops the process. */
  async stop(): Promise<void> {
    this.isInRotation = false
    await until(() => this.inFlight === 0)
    await this.#running!.stop()
  }

  async request(path: string): Promise<{ code: number | undefined; text: string }> {
    const sent = request({ host: '127.0.0.1', port: this.#port, path, agent: false })
    sent.end()
    const [response] = await once(sent, 'response')
    let text = ''
    for await (const part of response) text += part
    return { code: response.statusCode, text }
  }
}

describe('the example service', function () {
  this.timeout(180_000)

  it('survives a rolling restart, in which no request fails or counts twice', async () => {
    const workspace = new Workspace('quorate-service')
    const addresses = await freeAddresses(6)
    const ids = ['a', 'b', 'c']
    const nodes = ids.map((id, at) => `${id}=${addresses[at]}`).join()
    const processes = ids.map((id, at) => {
      const port = Number(addresses[at + 3]!.split(':')[1])
      const variables = [
        `QUORATE_BOOTSTRAP=${nodes}`,
        `QUORATE_ID=${id}`,
        `QUORATE_LISTEN=${addresses[at]}`,
        `QUORATE_DATA=${id}`,
        `PORT=${port}`,
      ]
      return new Process(port, () =>
        workspace.spawn(id, 'env', [...variables, 'DRAIN_MS=0', process.execPath, program]),
      )
    })
    let isDone = false
    let sum = 0
    const visit = async () => {
      while (!isDone) {
        const serving = processes.filter(({ isInRotation }) => isInRotation)
        const chosen = serving[sum % serving.length]!
        chosen.inFlight++
        const { code, text } = await chosen.request('/home')
        chosen.inFlight--
        expect(code, text).to.equal(200)
        chosen.served++
        sum++
        await sleep(visitorPauseMs)
      }
    }
    const restart = async () => {
      for (const each of processes) {
        await each.stop()
        if (isDone) return
        await each.start()
        const before = each.served
        await until(() => isDone || each.served > before + 20)
      }
      isDone = true
    }
    try {
      await Promise.all(processes.map((each) => each.start()))
      await Promise.all([restart(), ...Array.from({ length: 8 }, visit)])
      expect(await processes[0]!.request('/home')).to.deep.equal({ code: 200, text: `${sum + 1}\n` })
    } finally {
      isDone = true
      await workspace.close()
    }
  })

  it('keeps serving after SIGTERM, while it fails the readiness probe and closes connections', async () => {
    await withTempDirectory(async (directory) => {
      const [address, http] = await freeAddresses(2)
      const port = http!.split(':')[1]!
      // The drain period is much longer than the test.
      const env = {
        ...process.env,
        QUORATE_BOOTSTRAP: `a=${address}`,
        QUORATE_ID: 'a',
        QUORATE_LISTEN: address,
        PORT: port,
        DRAIN_MS: '600000',
      }
      const service = spawnChild(process.execPath, [program], {
        env: { ...env, QUORATE_DATA: directory },
        stdio: 'ignore',
      })
      const isReady = async () => (await fetch(`http://${http}/quorate/ready`).catch(() => null))?.status
      try {
        await until(async () => (await isReady()) === 200, 'a process that serves', undefined, 100)
        service.kill('SIGTERM')
        await until(async () => (await isReady()) === 503, 'the readiness check fails')
        const visit = await fetch(`http://${http}/home`)
        expect(await visit.text()).to.equal('1\n')
        expect(visit.headers.get('connection')).to.equal('close')
      } finally {
        await killChild(service)
      }
    })
  })
})
