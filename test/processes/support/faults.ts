/**
 * The faults injected into real processes, by name. Each one breaks something, waits for what must hold in the
 * meantime, and then restores the cluster: all nodes run and all links work, although replicas may still be catching
 * up.
 *
 * Faults wait for conditions and never sleep to let things happen. Durations such as a pause or a delay are part of the
 * fault, and derive from the seed.
 */
import { rm } from 'node:fs/promises'
import { performance } from 'node:perf_hooks'
import { setTimeout as sleep } from 'node:timers/promises'
import { metaGroup } from '../../../src/protocol/entries/command.js'
import { until } from '../../support/conditions.js'
import { isStock } from '../../support/leveldb-build.js'
import { type Block, type NodeProcess, StartFailedError } from '../../support/node-process.js'
import { bootstrapOptionsOf, churnFaults } from './churn-faults.js'
import { damageFaults } from './damage-faults.js'
import type { Fault, FaultContext } from './fault.js'
import { clientEnd, type LinkProxy } from './link-proxy.js'
import { machineFaults } from './machine-faults.js'
import { untilReported } from './process-cluster.js'

/** Longer than the maximum randomized election timeout (twice the configured one), and than any leader lease. */
const minPauseMs = 550
const maxPauseMs = 1500
const maxBlockMs = 900
const refillMs = 500

const anyNode = ({ cluster, random }: FaultContext): NodeProcess => random.pick(cluster.nodes)

/**
 * Waits for a leader of a data group and returns a random one. The meta group is excluded because it gets no writes.
 */
async function anyLeader({ cluster, random }: FaultContext): Promise<NodeProcess> {
  let leaders: NodeProcess[] = []
  await untilReported(async () => {
    const leaderships = [...(await cluster.leaders())].filter(([group]) => group !== metaGroup)
    leaders = [...new Set(leaderships.map(([, leader]) => leader))]
    return leaders.length > 0
  }, 'a leader is elected')
  return random.pick(leaders)
}

/** Kills or closes a leader, and records how long writes stalled. */
async function stopLeader(context: FaultContext, how: 'killed' | 'closed'): Promise<void> {
  const { cluster, load } = context
  await cluster.waitUntilHealthy()
  await load.progress()
  const leader = await anyLeader(context)
  const longestStallSince = load.watch()
  const sinceMs = performance.now()
  const ended = how === 'killed' ? leader.kill() : leader.close()
  await load.progress()
  context.recordStall(how, longestStallSince(sinceMs))
  await ended
  await leader.start()
}

async function pauseWhile(
  { random, load }: FaultContext,
  nodes: readonly NodeProcess[],
  othersServe: boolean,
): Promise<void> {
  const durationMs = random.integer(minPauseMs, maxPauseMs)
  const startMs = performance.now()
  for (const node of nodes) node.pause()
  try {
    if (othersServe) await load.progress()
    await sleep(Math.max(0, durationMs - (performance.now() - startMs)))
  } finally {
    for (const node of nodes) node.resume()
  }
}

/** Returns a few short blocks of an event loop, and one that outlasts an election timeout, in random order. */
function randomBlocks({ random }: FaultContext): Block[] {
  const short = Array.from({ length: random.integer(2, 5) }, () => random.integer(20, 150))
  return random
    .shuffle([...short, random.integer(minPauseMs, maxBlockMs)])
    .map((blockMs) => ({ blockMs, pauseMs: random.integer(1, 20) }))
}

/** Runs `work` while the event loops of all these processes are blocked. */
function whileBlocked([first, ...others]: readonly NodeProcess[], work: () => Promise<void>): Promise<void> {
  return first === undefined ? work() : first.whileBlocked(() => whileBlocked(others, work))
}

/** Applies a change to the links, waits for writes to make progress, and heals the links. */
async function withLinkFault(
  { cluster, load }: FaultContext,
  change: (proxy: LinkProxy) => void | Promise<void>,
  writes = 4,
): Promise<void> {
  const { proxy } = cluster
  if (proxy === null) throw new Error('This fault needs proxied links')
  try {
    await change(proxy)
    await load.progress(writes)
  } finally {
    await proxy.heal()
  }
}

/** Checks that a node whose disk failed keeps running and reports the failure in its status and as an event. */
async function expectStorageFailure(node: NodeProcess): Promise<void> {
  await untilReported(async () => (await node.status()).failure !== null, `${node.id} reports that its storage failed`)
  const { failure } = await node.status()
  if (failure?.code !== 'STORAGE_FAILED')
    throw new Error(`${node.id} failed with ${JSON.stringify(failure)}, expected STORAGE_FAILED`)
  if (node.failures.length === 0) throw new Error(`${node.id} failed without an event`)
}

export const faults = {
  'kill-one': {
    hazards: 'p1 p11',
    async run(context) {
      const victim = anyNode(context)
      await victim.kill()
      await context.load.progress()
      await victim.start()
    },
  },
  'kill-leader': { hazards: 'p1 p11', run: (context) => stopLeader(context, 'killed') },
  'kill-all': {
    hazards: 'p3 p2',
    async run({ cluster, random }) {
      const { nodes } = cluster
      await Promise.all(nodes.map((node) => node.kill()))
      // Some nodes are killed again as soon as they are open, and restarted once more.
      const again = nodes.filter(() => random.chance(0.3))
      await Promise.all(
        nodes.map(async (node) => {
          await node.start()
          if (!again.includes(node)) return
          await node.kill()
          await node.start()
        }),
      )
    },
  },
  'left-behind': {
    hazards: 'm8 m10',
    async run(context) {
      const { load, random } = context
      const victim = anyNode(context)
      await victim.kill()
      // With short logs, the other nodes compact the entries that the victim lacks. It then needs snapshots, and may be
      // killed again while it receives them.
      await load.progress(40)
      for (let kills = random.integer(0, 2); kills > 0; kills--) {
        await victim.start()
        await load.progress(random.integer(1, 3))
        await victim.kill()
      }
      await victim.start()
    },
  },
  'disk-lost': {
    hazards: 'p5 m7',
    async run({ cluster, load, random }) {
      const victim = random.pick(cluster.nodes)
      await victim.kill()
      await load.progress()
      await rm(victim.options.location, { recursive: true })
      // Nodes may have moved, so the original bootstrap list is stale.
      const { bootstrap: _, seeds: __, ...options } = victim.options
      victim.options = {
        ...options,
        ...(random.chance(0.5) ? { bootstrap: bootstrapOptionsOf(cluster) } : { seeds: cluster.addresses }),
      }
      // The node returns as a new incarnation without votes or log entries, and replaces its old one as a member.
      await victim.start()
    },
  },
  'pause-leader': { hazards: 'p6 t5', run: async (context) => pauseWhile(context, [await anyLeader(context)], true) },
  'pause-one': { hazards: 'p6 t5', run: (context) => pauseWhile(context, [anyNode(context)], true) },
  'pause-all': { hazards: 'p6 p10', run: (context) => pauseWhile(context, context.cluster.nodes, false) },
  'pause-then-kill': {
    hazards: 'p6 p1 n15',
    async run(context) {
      // The data buffered in its sockets is lost with it.
      const victim = await anyLeader(context)
      victim.pause()
      await context.load.progress()
      await victim.kill()
      await victim.start()
    },
  },
  'block-event-loop': {
    hazards: 'p10 t5',
    async run(context) {
      const { cluster, load, random } = context
      const { nodes } = cluster
      const victims = random.chance(0.5) ? nodes : [await anyLeader(context)]
      await Promise.all(victims.map((node) => node.block(randomBlocks(context))))
      // Nodes on worker threads must serve without any help from their applications. A node in the calling thread stops
      // with its application, so at most one of those is blocked.
      const stopped = nodes.filter(({ thread }) => !thread).slice(0, 1)
      await whileBlocked([...nodes.filter(({ thread }) => thread), ...stopped], () => load.progress())
    },
  },
  'close-leader': { hazards: 'm12', run: (context) => stopLeader(context, 'closed') },
  'close-all': {
    hazards: 'p2',
    async run({ cluster: { nodes } }) {
      const codes = await Promise.all(nodes.map((node) => node.close()))
      if (codes.some((code) => code !== 0)) throw new Error(`Closing the nodes gave the exit codes ${codes}`)
      await Promise.all(nodes.map((node) => node.start()))
    },
  },
  'rolling-restart': {
    hazards: 'm12 s2 s3 s5',
    async run({ cluster, operator }) {
      // The restarts happen while shards are rebalanced onto an additional group, which is then removed again.
      const before = operator.cluster.groups().length
      const settled = (count: number) => until(() => operator.cluster.groups().length === count, `${count} groups`)
      await operator.cluster.addGroup({ timeoutMs: 30_000 })
      for (const node of cluster.nodes) {
        await node.close()
        await node.start()
        await cluster.waitUntilHealthy()
      }
      await settled(before + 1)
      const added = operator.cluster.groups().at(-1)!
      await operator.cluster.removeGroup(added.group, { timeoutMs: 30_000 })
      await settled(before)
    },
  },
  'disk-full': {
    hazards: 'd14 D8',
    needs: 'small-disk',
    async run({ cluster, load, random }) {
      const disk = cluster.smallDisk!
      const node = cluster.onSmallDisk
      try {
        await disk.fill(random.integer(0, 64) * 1024)
        let filledMs = performance.now()
        await untilReported(async () => {
          // The node may have freed space by deleting obsolete files.
          if (performance.now() - filledMs > refillMs) {
            await disk.fill(0)
            filledMs = performance.now()
          }
          const { failure, diskFault } = await node.status()
          // The stock LevelDB cannot continue after a write that the disk has refused.
          if (failure !== null && !isStock) throw new Error(`A full disk has failed the node: ${failure.message}`)
          return failure !== null || diskFault === 'full'
        }, 'the node runs into the full disk')
        // The other nodes form a majority. Writes acknowledged now must survive although this node has none of them.
        await load.progress()
        // The node catches up without a restart.
        if (!isStock && random.chance(0.5)) return
        if (random.chance(0.5)) await node.close()
        else await node.kill()
        if (random.chance(0.5)) {
          // On a completely full disk, the node either refuses to start with an error code, or starts and waits for
          // space. Neither corrupts anything.
          await disk.fill(0)
          const outcome = await node.start().catch((error: unknown) => error)
          if (outcome !== undefined && (!(outcome instanceof StartFailedError) || outcome.code === null)) throw outcome
          await node.kill()
        }
      } finally {
        await disk.free()
        if (!node.running) await node.start()
        // Until then, a fault of another node rightly makes the groups refuse writes.
        await untilReported(async () => (await node.status()).diskSpace?.state !== 'full', 'the node has space again')
      }
    },
  },
  'sync-fails': {
    hazards: 'd12 D7',
    needs: 'sync-faults',
    async run({ cluster, load }) {
      const syncs = cluster.syncFaults!
      const node = cluster.withSyncFaults
      try {
        syncs.set('fail')
        await expectStorageFailure(node)
        syncs.set('pass')
        // The node must not retry the sync although it would succeed now: the data may already be lost (fsyncgate).
        await load.progress()
        if ((await node.status()).failure === null)
          throw new Error(`${node.id} recovered from a failed sync without a restart`)
      } finally {
        syncs.set('pass')
        await node.kill()
        await node.start()
      }
    },
  },
  'sync-hangs': {
    hazards: 'd17 R18',
    needs: 'sync-faults',
    async run({ cluster, load, random }) {
      const syncs = cluster.syncFaults!
      const node = cluster.withSyncFaults
      try {
        syncs.set('hang')
        // The node may remain the leader of a group that gets no writes.
        await load.progress()
        if (random.chance(0.3)) await node.kill()
      } finally {
        syncs.set('pass')
        if (!node.running) await node.start()
      }
    },
  },
  'slow-links': {
    hazards: 'n4 n6',
    needs: 'links',
    run: (context) =>
      withLinkFault(context, (proxy) => {
        for (const link of proxy.links())
          link.set({ delayMs: context.random.integer(0, 20), jitterMs: context.random.integer(0, 30) })
        for (const { id } of context.cluster.nodes)
          proxy.link(clientEnd, id).set({ delayMs: context.random.integer(0, 10), jitterMs: 10 })
      }),
  },
  'thin-links': {
    hazards: 'n6 n7',
    needs: 'links',
    run: (context) =>
      withLinkFault(context, (proxy) => {
        for (const link of proxy.links()) link.set({ bytesPerSecond: context.random.integer(20_000, 200_000) })
      }),
  },
  'cut-connections': {
    hazards: 'n13 n15 E1.4',
    needs: 'links',
    run: (context) =>
      withLinkFault(context, async (proxy) => {
        const { random, load, cluster } = context
        const links = [...proxy.links(), ...cluster.nodes.map(({ id }) => proxy.link(clientEnd, id))]
        for (let round = random.integer(3, 8); round > 0; round--) {
          for (const link of links)
            if (random.chance(0.4))
              link.disconnect({ how: random.chance(0.5) ? 'rst' : 'fin', midFrame: random.chance(0.7) })
          await load.progress(1)
        }
      }),
  },
  'one-way': {
    hazards: 'n11 R18',
    needs: 'links',
    async run(context) {
      const leader = await anyLeader(context)
      const isDeaf = context.random.chance(0.5)
      await withLinkFault(context, (proxy) => {
        for (const link of isDeaf ? proxy.linksTo(leader.id) : proxy.linksFrom(leader.id))
          link.set({ holdForward: true })
      })
    },
  },
  'isolate-leader': {
    hazards: 'n9 n10 R15',
    needs: 'links',
    async run(context) {
      const leader = await anyLeader(context)
      await withLinkFault(context, (proxy) => {
        for (const link of [...proxy.linksTo(leader.id), ...proxy.linksFrom(leader.id)])
          link.set({ holdForward: true, holdBackward: true })
      })
    },
  },
  'refuse-one': {
    hazards: 'n16 n9',
    needs: 'links',
    async run(context) {
      const victim = anyNode(context)
      await withLinkFault(context, async (proxy) => {
        await proxy.refuse(victim.id)
        for (const link of [...proxy.linksTo(victim.id), ...proxy.linksFrom(victim.id)])
          link.disconnect({ how: 'rst', midFrame: false })
        proxy.link(clientEnd, victim.id).disconnect({ how: 'rst', midFrame: false })
      })
    },
  },
  ...churnFaults,
  ...damageFaults,
  ...machineFaults,
} satisfies Record<string, Fault>

export type FaultName = keyof typeof faults
export const faultNames = Object.keys(faults) as FaultName[]
