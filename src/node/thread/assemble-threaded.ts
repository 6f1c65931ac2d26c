/**
 * Assembles a member whose engine has a thread of its own. The application's thread keeps the KV client, locks, jobs
 * and administration. Leases and locks are therefore renewed from here, and an application that hangs loses them.
 *
 * Invariants:
 * 1. The node is assembled within the message that says that the member is open, so it misses no later event.
 * 2. The death of the thread is a failure of the node, and closes the client, so every waiting call settles.
 */
import { inBackground } from '../../base/background.js'
import { unlessStalled } from '../../base/disk-wait.js'
import { messageOf, QuorateError } from '../../base/errors.js'
import { systemRuntime as runtime } from '../../base/runtime.js'
import { CheckState } from '../../cluster/check/check-state.js'
import { ClusterClock } from '../../cluster/cluster-clock.js'
import { reportProgress } from '../../engine/migrations/upgrade-progress.js'
import { loadBinding } from '../../engine/storage/leveldb/binding.js'
import type { KvClient } from '../../shard/client/kv-client.js'
import { Router } from '../../shard/router.js'
import { publishTo } from '../../status/notices.js'
import type { Refusal } from '../../transport/rpc/messenger.js'
import { assembleNode } from '../assemble.js'
import { closeInOrder, emitSafely, isDiskStall, keepAlive } from '../lifecycle.js'
import type { Node } from '../node.js'
import type { MemberOptions } from '../options.js'
import { createKvClient, taskSettings } from '../wiring.js'
import { restoreError } from './cloned-errors.js'
import { EngineThread, queryTimeoutMs } from './engine-thread.js'
import type { Opened, Routes } from './messages.js'
import { channelProxy, checkStateProxy, mapEditorProxy, messengerProxy } from './proxies.js'
import { ThreadedHealth } from './threaded-health.js'

/**
 * Opens a member with a portable transport. If the thread cannot be started or cannot load its modules, it resolves to
 * the reason, and nothing has been touched. If it rejects, nothing stays open.
 */
export async function openOnThread(options: MemberOptions): Promise<Node | string> {
  let thread: EngineThread
  try {
    // Node.js unloads an addon with the last thread that uses it, but LevelDB's compaction thread never ends.
    await loadBinding()
    thread = new EngineThread(options)
  } catch (error) {
    // The calling thread would lack the binary too.
    if (error instanceof QuorateError && error.code === 'NOT_INSTALLED') throw error
    return messageOf(error)
  }
  let isLoaded = false
  try {
    return await new Promise<Node>((resolve, reject) => {
      thread.onDeath = reject
      thread.link.serve({
        loaded: () => {
          isLoaded = true
        },
        notice: publishTo(options.logger),
        upgradeProgress: (progress) => reportProgress(options.onUpgrade, progress),
        failedToOpen: (error) => reject(restoreError(error)),
        opened: (opened) => {
          try {
            resolve(assemble(thread, opened, options))
          } catch (error) {
            closeEngine(thread).then(
              () => reject(error),
              () => reject(error),
            )
          }
        },
      })
    })
  } catch (error) {
    await thread.stop()
    if (isLoaded) throw error
    return messageOf((error as Error).cause ?? error)
  }
}

function assemble(thread: EngineThread, { address, location, report }: Opened, options: MemberOptions): Node {
  const { link } = thread
  const { id, state } = report.facts
  const router = new Router(report.routes.map)
  let isBootstrapping = state === 'founding'
  let routesSequence = 0
  const onRoutes = ({ map, addresses, sequence }: Routes) => {
    if (sequence <= routesSequence) return
    routesSequence = sequence
    // A node that is bootstrapping may find that it belongs to another cluster than it had assumed.
    if (map !== undefined && isBootstrapping) router.replace(map)
    else if (map !== undefined) router.update(map)
    router.addressBook = addresses
  }
  onRoutes(report.routes)
  const onRefused = (refusal: Refusal) => emitSafely(() => node.emit('refused', refusal))
  const messenger = messengerProxy(link, address)
  const clock = new ClusterClock({ nodeId: id, runtime, messenger, router }, 'member')
  const client: KvClient = createKvClient(options, {
    runtime,
    clock,
    router,
    isPaused: isBootstrapping,
    channel: channelProxy(thread.link, id, (refusal) => {
      link.offer('reportRefusal', refusal)
      onRefused(refusal)
    }),
    onMapStale: () => link.offer('refreshMap'),
    whyWaiting: () => health.whyWaiting(),
  })
  let health!: ThreadedHealth
  let releaseProcess = () => {}
  const ownChecks = new CheckState({ runtime, router, client, readLocal: () => undefined, onNotice: () => {} })
  const node: Node = assembleNode(
    {
      nodeId: id,
      runtime,
      router,
      messenger,
      client,
      tasks: taskSettings(options, location),
      keeper: mapEditorProxy(link),
      checkState: checkStateProxy(link, ownChecks),
      createHealth: (runningJobs) => {
        link.serve({ runningJobs })
        health = new ThreadedHealth({ link, router, report, runningJobs, onRoutes })
        return health
      },
      closers: [
        () => clock.close(),
        () => closeThread(thread, location, health, client),
        // The copy is closed already. An application that wraps `close` still expects the call.
        () => options.transport.close(),
        () => releaseProcess(),
      ],
    },
    options,
  )
  link.serve({
    routes: onRoutes,
    released: () => {
      if (isBootstrapping) clock.start()
      isBootstrapping = false
      client.release()
    },
    failure: (error, corruptGroup) => {
      if (corruptGroup === undefined) clock.close()
      node.fail(restoreError(error), corruptGroup)
    },
    status: (status) => {
      client.onLeader(status.group, status.leader)
      emitSafely(() => node.emit('status', status))
    },
    refused: onRefused,
  })
  thread.onDeath = (error) => {
    health.recordDeath(error, publishTo(options.logger))
    client.close(error)
    clock.close()
    node.fail(error)
  }
  thread.setOpen(address)
  // A peer may send a request as soon as `openNode` has resolved.
  link.notify('startServing')
  link.query('settle', queryTimeoutMs)
  if (!isBootstrapping) clock.start()
  releaseProcess = keepAlive(runtime)
  return node
}

/** Closes the member and the client, and ends the thread. If the disk hangs, the thread ends when it responds again. */
async function closeThread(
  thread: EngineThread,
  location: string,
  health: ThreadedHealth,
  client: KvClient,
): Promise<void> {
  const { link } = thread
  const unlocked = new Promise<void>((resolve) => link.serve({ unlocked: resolve }))
  // The engine limits its own wait for the disk, unless a read blocks its thread.
  const checkProgress = () =>
    link.call('ping', []).then(
      () => true,
      () => false,
    )
  try {
    await closeInOrder([
      () => unlessStalled(closeEngine(thread, health), { runtime, location, checkProgress }),
      () => client.close(),
    ])
  } catch (error) {
    if (isDiskStall(error)) {
      thread.releaseTransport()
      inBackground(unlocked.then(() => thread.stop()))
    } else await thread.stop()
    throw error
  }
  await thread.stop()
}

/** Resolves when the engine has closed its member, or at once if its thread is dead. Rejects if closing fails. */
function closeEngine(thread: EngineThread, health?: ThreadedHealth): Promise<void> {
  return new Promise((resolve, reject) => {
    if (thread.isDead) return resolve()
    const { onDeath, link } = thread
    thread.onDeath = (error) => {
      onDeath(error)
      reject(error)
    }
    link.serve({
      closed: (report, error) => {
        health?.adopt(report)
        if (error === null) resolve()
        else reject(restoreError(error))
      },
    })
    link.notify('close')
  })
}
