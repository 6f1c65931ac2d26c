/** Assembles a client: a node without data, which gets the cluster map from a seed and sends requests to members. */

import { tmpdir } from 'node:os'
import { InvalidArgumentError } from '../base/errors.js'
import { clientId } from '../base/node-id.js'
import { systemRuntime } from '../base/runtime.js'
import { forOwnJobs } from '../base/urls.js'
import { waitAtMost } from '../base/waiting.js'
import { CheckState } from '../cluster/check/check-state.js'
import { ClusterClock } from '../cluster/cluster-clock.js'
import { describeCluster } from '../cluster/discovery/seeds.js'
import { MapKeeper } from '../cluster/map-keeper.js'
import { DirectChannel } from '../shard/client/request-channel.js'
import { Router } from '../shard/router.js'
import { serveStatus } from '../status/cluster-status.js'
import { Notices, publishTo } from '../status/notices.js'
import { Messenger } from '../transport/rpc/messenger.js'
import { assembleNode } from './assemble.js'
import { NodeHealth } from './health.js'
import { type Closer, closeInOrder, emitSafely, keepAlive } from './lifecycle.js'
import type { Node } from './node.js'
import type { ClientOptions } from './options.js'
import { RunDirectory } from './run-directory.js'
import { createKvClient, defaultRequestTimeoutMs, refreshIntervalMs, watchPeers } from './wiring.js'

/** How long opening waits for the store's time, which usually takes one round trip. */
const clockWaitMs = 1000

/** Opens a client. If it rejects, nothing stays open. */
export async function openClient(options: ClientOptions): Promise<Node> {
  const {
    transport,
    seeds,
    runtime = systemRuntime,
    requestTimeoutMs = defaultRequestTimeoutMs,
    openTimeoutMs = requestTimeoutMs,
  } = options
  if (seeds.length === 0) throw new InvalidArgumentError('Expected `seeds` to contain the address of at least one node')
  const nodeId = clientId(runtime.randomBytes(8))
  let node: Node | null = null
  const notices = new Notices(runtime, publishTo(options.logger))
  notices.nodeId = nodeId
  const messenger = new Messenger({
    transport,
    runtime,
    clusterId: new Uint8Array(8),
    nodeId,
    role: 'client',
    onRefused: (refusal) => {
      // A `not-open` refusal is transient: one of the two nodes does not know its cluster id yet.
      if (refusal.kind === 'not-open') return
      notices.reportRefusal(refusal)
      emitSafely(() => node?.emit('refused', refusal))
    },
  })
  const closers: Closer[] = [keepAlive(runtime), () => messenger.close()]
  try {
    await messenger.open()
    const map = await describeCluster(messenger, seeds, runtime, openTimeoutMs, options.clusterId)
    messenger.setClusterId(Buffer.from(map.clusterId, 'hex'))
    const router = new Router(map)
    const channel = new DirectChannel({ runtime, messenger, router, local: null })
    const { links } = channel
    const clock = new ClusterClock({ nodeId, runtime, messenger, router }, 'client')
    closers.unshift(() => clock.close())
    const client = createKvClient(options, {
      runtime,
      clock,
      channel,
      router,
      onMapStale: () => keeper.refreshSoon(),
      whyWaiting: () => node?.whyWaiting(),
    })
    watchPeers(messenger, router, notices, links)
    closers.unshift(() => links.close())
    closers.unshift(() => client.close())
    const keeper: MapKeeper = new MapKeeper({
      runtime,
      messenger,
      router,
      client,
      links,
      hints: seeds,
      refreshIntervalMs,
      self: null,
      local: () => undefined,
      store: async () => {},
    })
    closers.unshift(() => keeper.close())
    keeper.start()
    clock.start()
    if (clock.settling !== undefined) await waitAtMost(runtime, clockWaitMs, clock.settling)
    const directory = new RunDirectory(tmpdir())
    closers.unshift(() => directory.remove())
    const tasks = {
      jobs: {},
      jobStorage: forOwnJobs(options.jobStorage),
      temporaryFolder: directory.path,
      prepareFolder: () => directory.create(),
      workers: 0,
    }
    const checkState = new CheckState({
      runtime,
      router,
      client,
      readLocal: () => undefined,
      onNotice: notices.report,
    })
    const opened = assembleNode(
      {
        nodeId,
        runtime,
        messenger,
        router,
        client,
        keeper,
        checkState,
        closers,
        tasks,
        createHealth: (runningJobs) =>
          new NodeHealth({
            nodeId,
            runtime,
            messenger,
            router,
            transport,
            notices,
            links,
            clock,
            member: null,
            runningJobs,
            thread: false,
          }),
      },
      options,
    )
    serveStatus(messenger, () => opened.status())
    node = opened
    return node
  } catch (error) {
    // The reason why opening failed matters more than any failure during cleanup.
    await closeInOrder(closers).catch(() => {})
    throw error
  }
}
