/** Assembles a member that runs entirely in the calling thread. */

import { systemRuntime } from '../base/runtime.js'
import { serveStatus } from '../status/cluster-status.js'
import { Notices, publishTo } from '../status/notices.js'
import { assembleNode } from './assemble.js'
import { NodeHealth } from './health.js'
import { emitSafely, keepAlive } from './lifecycle.js'
import { openMember } from './member.js'
import type { Member } from './member-components.js'
import type { Node } from './node.js'
import type { MemberOptions } from './options.js'
import { taskSettings } from './wiring.js'

/** Opens a member, and logs `warning` if there is one. If it rejects, nothing stays open. */
export async function openInCallingThread(options: MemberOptions, warning?: string): Promise<Node> {
  const { runtime = systemRuntime, transport } = options
  let node: Node | null = null
  let member: Member | null = null
  let earlyFailure: unknown = null
  const notices = new Notices(runtime, publishTo(options.logger))
  const releaseProcess = keepAlive(runtime)
  try {
    member = await openMember(options, {
      notices,
      onFailure: (error, corruptGroup) => {
        if (node !== null) node.fail(error, corruptGroup)
        else if (corruptGroup === undefined) earlyFailure ??= error
      },
      onStatus: (status) => emitSafely(() => node?.emit('status', status)),
      onRefused: (refusal) => emitSafely(() => node?.emit('refused', refusal)),
      whyWaiting: () => node?.whyWaiting(),
    })
    const { identity, router, messenger, client, clock, keeper, checkState, directory } = member
    const { links } = member.channel
    const shared = { nodeId: identity.nodeId, runtime, router, messenger, clock }
    const opened = assembleNode(
      {
        ...shared,
        client,
        keeper,
        checkState,
        closers: [member.close, releaseProcess],
        tasks: taskSettings(options, directory.location),
        createHealth: (runningJobs) =>
          new NodeHealth({ ...shared, transport, notices, links, member, runningJobs, thread: false }),
      },
      options,
    )
    node = opened
    serveStatus(messenger, () => opened.monitor.status())
    messenger.startServing()
    if (warning !== undefined) notices.report('warn', warning, { code: 'THREAD_UNAVAILABLE' })
    if (earlyFailure !== null) node.fail(earlyFailure)
    return node
  } catch (error) {
    await member?.close().catch(() => {})
    releaseProcess()
    throw error
  }
}
