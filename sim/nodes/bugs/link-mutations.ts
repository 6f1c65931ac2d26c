/** Injected bugs in the failover from silent nodes, and in relays. */
import { Reader, Writer } from '../../../src/base/codec.js'
import { ReplyStatus, readRequestHead, writeRequestHead } from '../../../src/protocol/messages/kv-protocol.js'
import type { Assent } from '../../../src/raft/types.js'
import { Failover } from '../../../src/shard/client/failover.js'
import { type LinkEvent, Links } from '../../../src/shard/client/links.js'
import { Relay } from '../../../src/shard/relay.js'
import { Channel, Messenger } from '../../../src/transport/rpc/messenger.js'
import type { Seams } from '../seams.js'
import type { NodeMutation } from './mutation.js'

function dropEvents(seams: Seams, dropped: readonly LinkEvent[]): void {
  seams.replace(Links, 'onEvent', (onEvent) => {
    return function (listener) {
      onEvent.call(this, (node, event, reason) => {
        if (!dropped.includes(event)) listener(node, event, reason)
      })
    }
  })
}

/** Overrides the relay of each request. `choose` gets the right relay, and the one that it returned last. */
function chooseRelay(seams: Seams, choose: (right: string | null, last: string | null) => string | null): void {
  const chosen = new WeakMap<Links, Map<string, string | null>>()
  seams.replace(Links, 'relayFor', (relayFor) => {
    return function (node, isAwaited) {
      const relays = chosen.get(this) ?? new Map<string, string | null>()
      const relay = choose(relayFor.call(this, node, isAwaited), relays.get(node) ?? null)
      chosen.set(this, relays.set(node, relay))
      return relay
    }
  })
}

export const linkMutations: readonly NodeMutation[] = [
  {
    name: 'requests-stay-at-silent-leader',
    violates: ['T1'],
    plan: 'silentLeaders',
    description: 'Waiting requests are not moved to a new leader',
    inject: (seams) => seams.replace(Failover, 'onLeader', () => () => {}),
  },
  {
    name: 'no-resend-after-healing',
    violates: ['T2'],
    plan: 'silentClients',
    description: 'Waiting requests are not sent again when their link works again',
    inject: (seams) => dropEvents(seams, ['alive', 'restored']),
  },
  {
    name: 'no-relay-chosen',
    violates: ['T3'],
    plan: 'failingRelays',
    description: 'Requests always take the direct link',
    inject: (seams) => chooseRelay(seams, () => null),
  },
  {
    name: 'dead-relay-kept',
    violates: ['T3'],
    plan: 'failingRelays',
    description: 'A relay that has failed is not replaced',
    inject: (seams) => chooseRelay(seams, (right, last) => right && (last ?? right)),
  },
  {
    name: 'relay-kept-after-healing',
    violates: ['T4'],
    plan: 'failingRelays',
    description: 'Requests never return to the direct link',
    inject: (seams) => chooseRelay(seams, (right, last) => right ?? last),
  },
  {
    name: 'relay-mixes-up-replies',
    violates: ['K4', 'K5'],
    plan: 'relays',
    description: 'A relay returns the reply to an earlier request',
    inject: (seams) => {
      // A reply of another length would mostly be rejected as malformed.
      const byLength = new Map<number, Uint8Array>()
      seams.replace(Relay, 'returnReply', (returnReply) => {
        return function (requestId, status, body) {
          if (status !== ReplyStatus.done) return returnReply.call(this, requestId, status, body)
          const isRelayed = returnReply.call(this, requestId, status, byLength.get(body.length) ?? body)
          if (isRelayed) byLength.set(body.length, Buffer.from(body))
          return isRelayed
        }
      })
    },
  },
  {
    name: 'relay-keeps-assent',
    violates: ['R15'],
    plan: 'deposedBehindRelay',
    description: "A relay forwards a read's assent, and a deposed leader counts it as the relay's",
    inject: (seams) => {
      let assent: Assent | undefined
      seams.replace(Messenger, 'onMessage', (onMessage) => {
        return function (channel, handler) {
          if (channel !== Channel.kvRelay) return onMessage.call(this, channel, handler)
          onMessage.call(this, channel, (from, body) => {
            const reader = new Reader(body)
            reader.text()
            assent = readRequestHead(reader, from.nodeId).assent
            handler(from, body)
            assent = undefined
          })
        }
      })
      seams.replace(Messenger, 'send', (send) => {
        return function (to, channel, body) {
          if (channel !== Channel.kvRequest || assent === undefined) return send.call(this, to, channel, body)
          const reader = new Reader(body)
          const writer = new Writer(body.length + 16)
          writeRequestHead(writer, { ...readRequestHead(reader, this.nodeId), assent })
          return send.call(this, to, channel, writer.raw(reader.raw(reader.remaining)).view())
        }
      })
    },
  },
]
