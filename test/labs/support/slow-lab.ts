/** SlowLab is a simulated cluster with the default tuning and large values, whose links and disks can be slowed. */
import { SimulatedFiles } from '../../../sim/nodes/disk/simulated-files.js'
import { SimulatedNetwork } from '../../../sim/nodes/network.js'
import { pause } from '../../../src/base/waiting.js'
import { firstSeed as seed } from '../../support/seed.js'
import { keys, ShardLab, shardOfKey } from './shard-lab.js'

export const mib = 1024 * 1024
/** Returns a key of shard 0, which stays in group 1 when other groups are added. */
export const keyOf = (number: number) => `{${keys.find((each) => shardOfKey(each) === 0)}}${number}`

export class SlowLab extends ShardLab {
  /** The bandwidth of each direction of each link. Frames queue behind each other, as they do in a socket. */
  linkBytesPerSecond = Infinity
  /** The speed at which each server writes its log. */
  diskBytesPerSecond = Infinity

  constructor(tuning: object = {}) {
    super({ seed })
    const { options } = this.environment
    this.environment.options = (node) => {
      const { bootstrap, seeds } = options(node)
      return { tuning, limits: { maxValueBytes: 6 * mib }, ...(bootstrap ? { bootstrap } : { seeds }) }
    }
    const writeMs = (bytes: Uint8Array) => (1000 * bytes.length) / this.diskBytesPerSecond
    this.seams.replace(SimulatedFiles, 'open', (open) => {
      return function (process) {
        const files = open.call(this, process)
        const openFile: typeof files.open = async (...parameters) => {
          const file = await files.open(...parameters)
          const write: typeof file.write = async (bytes, position) => {
            await file.write(bytes, position)
            if (writeMs(bytes) > 0) await pause(process, writeMs(bytes))
          }
          return { ...file, write }
        }
        return { ...files, open: openFile }
      }
    })
    const busyUntilUs = new Map<object, number>()
    this.seams.replace(SimulatedNetwork, 'transmit', (transmit) => (from, to, frame) => {
      const { world, links } = this
      const link = links.link(from.address, to)
      const startUs = Math.max(world.nowUs, busyUntilUs.get(link) ?? 0)
      const endUs = startUs + Math.ceil((1e6 * frame.length) / this.linkBytesPerSecond)
      const copy = Buffer.from(frame)
      busyUntilUs.set(link, endUs)
      world.schedule(endUs - world.nowUs, () => transmit.call(links, from, to, copy))
    })
  }

  /** Pauses within the server whose code calls it. */
  pauseCaller(durationMs: number): Promise<void> {
    return pause(this.currentServer()!.node.process!, durationMs)
  }

  /** The number of the server whose code is running. */
  get caller(): number {
    return this.servers.indexOf(this.currentServer()!)
  }

  /** The bytes that all links have carried. */
  get sentBytes(): number {
    return this.links.counters.bytes
  }

  /** Sets the mean duration of a sync on every server. Reads and other writes slow down in proportion. */
  slowDisks(syncMs: number): void {
    for (const { node } of this.servers) node.disk.slowFactor = (1000 * syncMs) / node.disk.model.syncMeanUs
  }

  /** Returns the sum of the terms of all groups, which every election raises. */
  get terms(): number {
    const all = this.servers.flatMap(({ node }) => node.node?.status().groups ?? []).sort((a, b) => a.term - b.term)
    return [...new Map(all.map(({ group, term }) => [group, term])).values()].reduce((sum, term) => sum + term)
  }

  /** Writes values into shard 0, and returns a function that checks them. */
  async fill(count: number, bytes: number): Promise<() => Promise<void>> {
    const kv = await this.createClient()
    const values = Array.from({ length: count }, (_, number) => Buffer.alloc(bytes, `value ${number}`))
    for (const [number, value] of values.entries()) await kv.put(keyOf(number), value)
    await this.sleep(6000)
    return async () => {
      this.linkBytesPerSecond = Infinity
      this.diskBytesPerSecond = Infinity
      this.slowDisks(0.2)
      for (const [number, value] of values.entries())
        if (!value.equals((await kv.get(keyOf(number)))!.value)) throw new Error(`Value ${number} has changed`)
    }
  }
}

export function slowScenario(title: string, run: (lab: SlowLab) => Promise<void>, tuning: object = {}): void {
  it(title, async () => {
    const lab = new SlowLab(tuning)
    await lab.run(() => run(lab)).finally(() => lab.close())
  })
}
