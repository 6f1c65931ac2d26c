/** A client on a link whose bandwidth the test controls, with whole nodes in simulated time. */
import { type Node, openNode, type Transport } from '../../../src/index.js'
import { FrameReader } from '../../../src/transport/rpc/frame.js'
import { Channel } from '../../../src/transport/rpc/messenger-types.js'
import { type SimulatedCluster, withSimulatedCluster } from '../../cluster/check/support.js'

/** The client's connections. They keep their frames in order, and share one bandwidth in each direction. */
class Uplink {
  bytesPerMs = Number.POSITIVE_INFINITY
  bytes = 0
  /** The KV requests that the client has sent. */
  requests: { to: string; isRelayed: boolean; hasPayload: boolean }[] = []
  /** The nodes that the client has tried to reach through a relay. */
  readonly relayTargets = new Set<string>()
  readonly transport: Transport

  constructor(readonly cluster: SimulatedCluster) {
    const inner = cluster.network.transport('client')
    const [up, down] = [this.#direction(), this.#direction()]
    this.transport = {
      address: 'client',
      maxFrameBytes: inner.maxFrameBytes,
      open: (onFrame) => inner.open((from, frame) => down(from, frame, () => onFrame(from, frame))),
      close: () => inner.close(),
      send: (to, frame) => {
        const reader = new FrameReader(frame)
        reader.check()
        while (reader.next()) {
          const isRelayed = reader.channel === Channel.kvRelay
          if (isRelayed) this.relayTargets.add(reader.latin1(64))
          if (isRelayed || reader.channel === Channel.kvRequest)
            this.requests.push({ to, isRelayed, hasPayload: reader.rest().length > 30 })
        }
        up(to, frame, () => inner.send(to, frame))
      },
    }
  }

  #direction() {
    const queues = new Map<string, { left: number; deliver: () => void }[]>()
    const pump = async () => {
      while (queues.size > 0) {
        await this.cluster.runtime.sleep(5)
        const share = (5 * this.bytesPerMs) / queues.size
        for (const [peer, queue] of [...queues]) {
          let budget = share
          while (queue.length > 0 && queue[0]!.left <= budget) {
            budget -= queue[0]!.left
            queue.shift()!.deliver()
          }
          if (queue.length === 0) queues.delete(peer)
          else queue[0]!.left -= budget
        }
      }
    }
    return (peer: string, frame: Uint8Array, deliver: () => void) => {
      this.bytes += frame.length
      const isIdle = queues.size === 0
      if (isIdle && this.bytesPerMs === Number.POSITIVE_INFINITY) return deliver()
      if (!queues.has(peer)) queues.set(peer, [])
      queues.get(peer)!.push({ left: frame.length, deliver })
      if (isIdle) void pump()
    }
  }

  /** The requests with a payload since the last call. */
  takeWrites() {
    return this.requests.splice(0).filter(({ hasPayload }) => hasPayload)
  }
}

export interface Scene {
  cluster: SimulatedCluster
  kv: Node['kv']
  locks: Node['locks']
  uplink: Uplink
  leader: string
  others: string[]
  timed: (call: Promise<unknown>) => Promise<number>
}

export function withClient(run: (scene: Scene) => Promise<void>, ids = 'abc', groups = 1) {
  const scenario = async (cluster: SimulatedCluster) => {
    const { runtime } = cluster
    const uplink = new Uplink(cluster)
    const client = await openNode({ role: 'client', seeds: [...ids], transport: uplink.transport, runtime })
    await runtime.sleep(5000)
    await client.kv.put('key', 'before')
    const leader = cluster.leaderOf(1)!
    const timed = async (call: Promise<unknown>) => {
      const startMs = runtime.nowMs()
      await call
      return runtime.nowMs() - startMs
    }
    uplink.takeWrites()
    try {
      await run({
        cluster,
        kv: client.kv,
        locks: client.locks,
        uplink,
        leader,
        others: [...ids].filter((id) => id !== leader),
        timed,
      })
    } finally {
      await client.close()
    }
  }
  return withSimulatedCluster(ids, scenario, { replicas: 3, groups })
}
