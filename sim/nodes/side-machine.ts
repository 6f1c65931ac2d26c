/**
 * SideMachine runs a member that the simulator's checks do not observe, such as a clone, whose log would contradict its
 * original's. It records what the member does to the outside.
 */
import type { Node } from '../../src/node/node.js'
import { openNode } from '../../src/node/open-node.js'
import type { MemberOptions } from '../../src/node/options.js'
import { FrameReader } from '../../src/transport/rpc/frame.js'
import { Channel } from '../../src/transport/rpc/messenger.js'
import type { Address, Transport } from '../../src/transport/transport.js'
import { SimulatedDisk } from './disk/disk.js'
import { takeImage } from './disk/disk-image.js'
import type { SimulatedNetwork } from './network.js'
import { SimulatedProcess } from './world.js'

const diskModel = { syncMeanUs: 200, writeMeanUs: 20, readMeanUs: 50, rotateBytes: 100_000, compactMeanUs: 100_000 }
const ignore = () => {}

export class SideMachine {
  readonly id: string
  readonly disk: SimulatedDisk
  address: Address
  /** If true, the address leads to another machine, so that this one sends in its name and receives nothing. */
  isShadowed = false
  process: SimulatedProcess | null = null
  node: Node | null = null
  /** Why the last process has not opened, or has stopped serving. */
  error: (Error & { code?: string }) | null = null
  /** The Raft messages that it has sent or received. */
  raftMessages = 0
  readonly #network: SimulatedNetwork
  readonly #name: string
  #starts = 0

  /** `name` selects the random streams, and must be unique. */
  constructor(network: SimulatedNetwork, name: string, id: string, address: Address) {
    this.#network = network
    this.#name = name
    this.id = id
    this.address = address
    const observer = { onDurable: ignore, onOperation: ignore, onOverlap: ignore, count: ignore }
    this.disk = new SimulatedDisk(network.world, name, diskModel, observer)
  }

  /** Replaces the disk's contents with a snapshot of another disk, whose node may be running. */
  copy(source: SimulatedDisk): this {
    takeImage(source)(this.disk)
    return this
  }

  start(options: Partial<MemberOptions> = {}): this {
    const { id, disk } = this
    const runtime = new SimulatedProcess(this.#network.world, this.#name, ++this.#starts, 1)
    runtime.isObserved = false
    this.process = runtime
    this.error = null
    const onError = (error: unknown) => {
      if (runtime.alive) this.error ??= error as Error
    }
    const own = { id, runtime, location: `/simulated/${id}`, openDatabase: disk.opener(runtime), workers: 0 }
    runtime.complete(0, () => {
      openNode({ ...options, ...own, transport: this.#transport(runtime) }).then((node) => {
        this.node = node.on('failure', () => node.status().failureScope === 'node' && onError(node.status().failure))
      }, onError)
    })
    return this
  }

  kill(): this {
    this.process?.kill()
    if (!this.isShadowed) this.#network.crashed(this.address, false)
    this.disk.crash(false)
    this.node = null
    return this
  }

  #transport(process: SimulatedProcess): Transport {
    const inner = this.#network.transport(this.address, process, !this.isShadowed)
    const count = (frame: Uint8Array) => {
      const reader = new FrameReader(frame)
      if (reader.check() === null) while (reader.next()) if (reader.channel === Channel.raft) this.raftMessages++
      return frame
    }
    return {
      address: inner.address,
      maxFrameBytes: inner.maxFrameBytes,
      open: (onFrame) => inner.open((from, frame) => onFrame(from, count(frame))),
      send: (to, frame) => inner.send(to, count(frame)),
      close: () => inner.close(),
      onPeerState: (handler) => inner.onPeerState?.(handler),
    }
  }
}
