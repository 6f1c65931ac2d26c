/** The stand-ins through which the application's thread uses the components in the engine's thread. */
import { ClosedError, CorruptionError } from '../../base/errors.js'
import type { NodeId } from '../../base/node-id.js'
import type { CoordinatorOptions } from '../../cluster/check/check-run.js'
import type { CheckState } from '../../cluster/check/check-state.js'
import type { MapEditor } from '../../cluster/map-keeper.js'
import { Consistency } from '../../protocol/messages/kv-protocol.js'
import type { RequestChannel } from '../../shard/client/request-channel.js'
import type { ClusterMap } from '../../shard/map/cluster-map.js'
import type { PeerListener, Refusal, RequestHandler, RequestMessenger } from '../../transport/rpc/messenger.js'
import type { Address } from '../../transport/transport.js'
import type { EngineLink } from './messages.js'

export function channelProxy(
  link: EngineLink,
  localNode: NodeId,
  onRefused: (refusal: Refusal) => void,
): RequestChannel {
  return {
    localNode,
    send: (target, { requestId, kind, consistency = Consistency.linearizable, group }, payload) =>
      link.offer('request', target, requestId, kind, consistency, group, payload),
    flush: () => link.flush(),
    onReply: (listener) =>
      link.serve({
        reply: (requestId, status, body, from) => {
          try {
            listener(requestId, status, body, from)
          } catch (error) {
            if (!(error instanceof CorruptionError)) throw error
            onRefused({ kind: 'malformed', from, detail: error.message })
          }
        },
      }),
    checkLink: (node) => link.offer('checkLink', node),
    onLinkEvent: (listener) => link.serve({ linkEvent: listener }),
    logTimeMs: () => undefined,
  }
}

export function messengerProxy(link: EngineLink, address: Address): RequestMessenger {
  const handlers = new Map<string, RequestHandler>()
  const peerListeners: PeerListener[] = []
  link.serve({
    handlePeer: async (method, from, payload, signal) => handlers.get(method)!(from, payload, signal),
    peerState: (...change) => {
      for (const listener of peerListeners) listener(...change)
    },
  })
  return {
    address,
    request: (to, method, payload, { signal, timeoutMs, lane } = {}) =>
      link.call('callPeer', [to, method, payload, { timeoutMs, lane }], signal),
    handle: (method, handler) => {
      handlers.set(method, handler)
      link.notify('forwardMethod', method)
    },
    onPeerState: (listener) => peerListeners.push(listener),
  }
}

/** The keeper stays the only one to store and announce maps. It calls the functions that change a map back here. */
export function mapEditorProxy(link: EngineLink): MapEditor {
  type Change = Parameters<MapEditor['change']>[0]
  const changes = new Map<number, Change>()
  let lastId = 0
  link.serve({
    applyChange: async (changeId, map) => {
      const change = changes.get(changeId)
      if (change === undefined) throw new ClosedError('The change of the cluster map was abandoned')
      return change(map)
    },
  })
  const run = (change: Change, announces: boolean, signal: AbortSignal | undefined) => {
    const changeId = ++lastId
    changes.set(changeId, change)
    return link.call('changeMap', [changeId, announces], signal).finally(() => changes.delete(changeId))
  }
  return {
    latest: ({ timeoutMs, signal } = {}) => link.call('latestMap', [timeoutMs], signal),
    change: (change, { signal } = {}) => run(change, false, signal) as Promise<ClusterMap>,
    changeAndAnnounce: async (change, { signal } = {}) => void (await run(change, true, signal)),
  }
}

/** `own` changes the record through the application's client. The engine, which reports it, then reads it again. */
export function checkStateProxy(link: EngineLink, own: CheckState): CoordinatorOptions['state'] {
  return {
    hear: (announcement) => link.offer('hearCheck', announcement),
    change: async (change, options) => {
      const record = await own.change(change, options)
      await link.call('refreshChecks', [options.timeoutMs], options.signal)
      return record
    },
  }
}
