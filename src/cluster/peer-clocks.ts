/**
 * The requests with which nodes read the members' wall clocks: for the store's time (cluster-clock.ts), and so that
 * downtime counts only as far as a majority confirms it (engine/service/downtime.ts).
 */
import { inBackground } from '../base/background.js'
import { Reader, Writer } from '../base/codec.js'
import type { NodeId } from '../base/node-id.js'
import type { Timers } from '../base/timers.js'
import type { PeerClocks } from '../engine/service/downtime.js'
import {
  askNode,
  checkAddressee,
  type NodeContext,
  notifyNode,
  type QueryOutcome,
} from '../transport/rpc/node-context.js'

export const clockMethod = 'clock'
const announceMethod = 'clock-changed'
const empty = new Uint8Array(0)

/** A member's times, in milliseconds since the Unix epoch. */
export interface ClockResponse {
  readonly wallClockMs: number
  /** Absent unless other clocks have confirmed it. A member of 0.5.0 neither sends nor reads it. */
  readonly storeTimeMs: number | undefined
}

export function askClock(context: NodeContext, node: NodeId, timeoutMs: number): Promise<QueryOutcome<ClockResponse>> {
  const decode = (reply: Uint8Array) => {
    const reader = new Reader(reply)
    return { wallClockMs: reader.varint(), storeTimeMs: reader.remaining > 0 ? reader.varint() : undefined }
  }
  return askNode(context, node, { method: clockMethod, payload: new Writer(72).text(node).finish(), timeoutMs, decode })
}

/** Registers the handlers, and returns the calling side. `onAnnounced` is called when a peer's clock may have changed. */
export function exchangeClocks(
  context: NodeContext,
  timers: Timers,
  storeTimeMs: () => number | undefined,
  onAnnounced: () => void,
): PeerClocks {
  const { messenger, runtime } = context
  messenger.handle(clockMethod, async (_from, request) => {
    checkAddressee(context, new Reader(request).text())
    const writer = new Writer(16)
    for (const timeMs of [runtime.wallClockMs(), storeTimeMs()])
      if (timeMs !== undefined) writer.varint(Math.max(Math.floor(timeMs), 0))
    return writer.finish()
  })
  messenger.handle(announceMethod, async () => {
    onAnnounced()
    return empty
  })
  return {
    read: async (node) => (await askClock(context, node, timers.electionTimeoutMs)).response?.wallClockMs,
    announce: (node) => inBackground(notifyNode(context, node, announceMethod, empty, timers.electionTimeoutMs)),
  }
}
