/**
 * The requests with which members exchange their wall clocks, so that downtime counts only as far as a majority confirms
 * it (engine/service/downtime.ts).
 */
import { inBackground } from '../base/background.js'
import { Reader, Writer } from '../base/codec.js'
import type { Timers } from '../base/timers.js'
import type { PeerClocks } from '../engine/service/downtime.js'
import { askNode, checkAddressee, type NodeContext, notifyNode } from '../transport/rpc/node-context.js'

const readMethod = 'clock'
const announceMethod = 'clock-changed'
const empty = new Uint8Array(0)

/** Registers the handlers, and returns the calling side. `onAnnounced` is called when a peer's clock may have changed. */
export function exchangeClocks(context: NodeContext, timers: Timers, onAnnounced: () => void): PeerClocks {
  const { messenger, runtime } = context
  messenger.handle(readMethod, async (_from, request) => {
    checkAddressee(context, new Reader(request).text())
    return new Writer(8).varint(Math.max(Math.floor(runtime.wallClockMs()), 0)).finish()
  })
  messenger.handle(announceMethod, async () => {
    onAnnounced()
    return empty
  })
  return {
    read: async (node) => {
      const { response } = await askNode(context, node, {
        method: readMethod,
        payload: new Writer(72).text(node).finish(),
        timeoutMs: timers.electionTimeoutMs,
        decode: (reply) => new Reader(reply).varint(),
      })
      return response
    },
    announce: (node) => inBackground(notifyNode(context, node, announceMethod, empty, timers.electionTimeoutMs)),
  }
}
