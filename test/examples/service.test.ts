/** Tests that examples/service serves each request exactly once during a rolling restart under load. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { request } from 'node:http'
import { fileURLToPath } from 'node:url'
import { expect } from 'chai'
import { freeAddresses, Workplace } from '../../scripts/workplace.js'
import { until } from '../support/conditions.js'
import { withFolder } from '../support/directories.js'

const program = fileURLToPath(new URL('../../../examples/service/server.mjs', import.meta.url))

type Running = ReturnType<Workplace['spawn']>

/** One process of the service, with the state that a load balancer keeps about it. */
class Process {
  readonly #port: number
  readonly #start: () => Running
  #running: Running | null = null
  isInRotation = false
  underWay = 0
  answered = 0

  constructor(port: number, start: () => Running) {
    this.#port = port
    this.#start = start
  }

  async start(): Promise<void> {
    this.#running = this.#start()
    await until(async () => (await this.ask('/quorate/ready').catch(() => null))?.code === 200, 'a process that serves')
    this.isInRotation = true
  }

  /** Drains like a load balancer: stops sending requests, waits for those in flight, and then stops the process. */
  async stop(): Promise<void> {
    this.isInRotation = false
    await until(() => this.underWay === 0)
    await this.#running!.stop()
  }

  async ask(path: string): Promise<{ code: number | undefined; text: string }> {
    const sent = request({ host: '127.0.0.1', port: this.#port, path, agent: false })
    sent.end()
    const [response] = await once(sent, 'response')
    let text = ''
    for await (const part of response) text += part
    return { code: response.statusCode, text }
  }
}

describe('the service of the examples', function () {
  this.timeout(180_000)

  it('is restarted one process after the other, and no request fails or counts twice', async () => {
    const place = new Workplace('quorate-service')
    const addresses = await freeAddresses(6)
    const ids = ['a', 'b', 'c']
    const nodes = ids.map((id, at) => `${id}=${addresses[at]}`).join()
    const processes = ids.map((id, at) => {
      const port = Number(addresses[at + 3]!.split(':')[1])
      const variables = [`NODES=${nodes}`, `NODE_ID=${id}`, `ADDRESS=${addresses[at]}`, `DATA=${id}`, `PORT=${port}`]
      return new Process(port, () => place.spawn(id, 'env', [...variables, 'DRAIN_MS=0', process.execPath, program]))
    })
    let isOver = false
    let sum = 0
    const visit = async () => {
      while (!isOver) {
        const serving = processes.filter(({ isInRotation }) => isInRotation)
        const chosen = serving[sum % serving.length]!
        chosen.underWay++
        const { code, text } = await chosen.ask('/home')
        chosen.underWay--
        expect(code, text).to.equal(200)
        chosen.answered++
        sum++
      }
    }
    const restart = async () => {
      for (const each of processes) {
        await each.stop()
        if (isOver) return
        await each.start()
        const before = each.answered
        await until(() => isOver || each.answered > before + 20)
      }
      isOver = true
    }
    try {
      await Promise.all(processes.map((each) => each.start()))
      await Promise.all([restart(), ...Array.from({ length: 8 }, visit)])
      expect(await processes[0]!.ask('/home')).to.deep.equal({ code: 200, text: `${sum + 1}\n` })
    } finally {
      isOver = true
      await place.close()
    }
  })

  it('serves on for a while when it is to end, and sends new visitors elsewhere', async () => {
    await withFolder(async (folder) => {
      const [address, http] = await freeAddresses(2)
      const port = http!.split(':')[1]!
      // The drain period is much longer than the test.
      const env = {
        ...process.env,
        NODES: `a=${address}`,
        NODE_ID: 'a',
        ADDRESS: address,
        PORT: port,
        DRAIN_MS: '600000',
      }
      const service = spawn(process.execPath, [program], { env: { ...env, DATA: folder }, stdio: 'ignore' })
      const ended = once(service, 'exit')
      const isReady = async () => (await fetch(`http://${http}/quorate/ready`).catch(() => null))?.status
      try {
        await until(async () => (await isReady()) === 200, 'a process that serves')
        service.kill('SIGTERM')
        await until(async () => (await isReady()) === 503, 'that it says that it ends')
        const visit = await fetch(`http://${http}/home`)
        expect(await visit.text()).to.equal('1\n')
        expect(visit.headers.get('connection')).to.equal('close')
      } finally {
        service.kill('SIGKILL')
        await ended
      }
    })
  })
})
