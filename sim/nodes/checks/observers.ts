/**
 * What the oracle watches in a running node, by the seams: the log store, the cores, the state machines, and what
 * leaves for other nodes.
 */

import { Reader } from '../../../src/base/codec.js'
import { memberId } from '../../../src/base/node-id.js'
import { Host } from '../../../src/engine/host.js'
import { readRequestHead } from '../../../src/engine/kv/codec/kv-protocol.js'
import { KvMachine } from '../../../src/engine/machine/kv-machine.js'
import { Replica } from '../../../src/engine/replica.js'
import { KvService } from '../../../src/engine/service/kv-service.js'
import { LogStore } from '../../../src/engine/storage/log/log-store.js'
import { JobRunner } from '../../../src/mapreduce/index.js'
import { RaftCore } from '../../../src/raft/core.js'
import { decodeMessage } from '../../../src/raft/message-codec.js'
import { Channel, Messenger } from '../../../src/transport/rpc/messenger.js'
import { InvariantViolation } from '../../core/checks/invariants.js'
import type { Seams } from '../seams.js'
import type { NodeInvariants } from './checker.js'

export interface ObserverOptions {
  readonly checker: NodeInvariants
  /** The node whose code runs now; null when its process is dead: what it still does has no effect any more. */
  readonly current: () => string | null
  /** The node at an address. */
  readonly nodeAt: (address: string) => string | undefined
  /** The next synced write of a node's log database is this. */
  readonly noteWrite: (node: string, note: unknown) => void
  /** A node runs this replica. */
  readonly onReplica: (node: string, replica: Replica) => void
}

/** A look must change nothing: a violation ends the run after this event, and is not thrown into the product's code. */
function look(check: () => void): void {
  try {
    check()
  } catch (error) {
    if (!(error instanceof InvariantViolation)) throw error
  }
}

/** Puts the observers in. They come before the known bugs: what a bug does is what is seen. */
export function observe(seams: Seams, { checker, current, nodeAt, noteWrite, onReplica }: ObserverOptions): void {
  const replicas = new WeakMap<KvMachine, Replica>()

  seams.replace(LogStore, 'write', (write) => {
    return function (works) {
      const node = current()
      if (node === null) return write.call(this, works)
      // It begins its batch at once.
      noteWrite(node, works)
      const written = write.call(this, works)
      noteWrite(node, null)
      return written
    }
  })
  seams.replace(LogStore, 'load', (load) => {
    return async function (group) {
      const loaded = await load.call(this, group)
      const node = current()
      if (node !== null && loaded !== undefined) look(() => checker.onLoaded(node, group, loaded))
      return loaded
    }
  })
  seams.replace(LogStore, 'create', (create) => {
    return function (group, base) {
      const node = current()
      if (node !== null) look(() => checker.onCreated(node, group, base))
      return create.call(this, group, base)
    }
  })
  seams.replace(LogStore, 'remove', (remove) => {
    return function (group) {
      const node = current()
      if (node !== null) checker.onRemoved(node, group)
      return remove.call(this, group)
    }
  })
  seams.replace(Host, 'add', (add) => {
    return function (replica) {
      const node = current()
      replicas.set(replica.machine, replica)
      if (node !== null) {
        look(() => checker.onCore(node, replica))
        onReplica(node, replica)
      }
      return add.call(this, replica)
    }
  })
  seams.replace(RaftCore, 'drain', (drain) => {
    return function () {
      const output = drain.call(this)
      if (current() !== null) look(() => checker.onDrained(this, output.persist))
      return output
    }
  })
  seams.replace(RaftCore, 'step', (step) => {
    return function (input) {
      if (input.type === 'restored' && current() !== null) look(() => checker.onRestored(this, input.index, input.term))
      if (input.type === 'applied' && current() !== null) look(() => checker.onApplied(this, input.index))
      return step.call(this, input)
    }
  })
  seams.replace(KvMachine, 'apply', (apply) => {
    return function (data) {
      const results = apply.call(this, data)
      const replica = replicas.get(this)
      if (replica !== undefined && current() !== null)
        look(() => checker.onCommand(replica.core, replica.appliedIndex + 1, data, results))
      return results
    }
  })
  seams.replace(Replica, 'propose', (propose) => {
    return function (data, reply) {
      if (current() !== null) checker.onProposed(this, data)
      propose.call(this, data, (results, refusal) => {
        if (results !== null && current() !== null) look(() => checker.onAcknowledged(this))
        reply(results, refusal)
      })
    }
  })
  // With an assent a read is as old as that is: what is acknowledged while the request travels it need not see.
  const neededBy = new Map<number, number>()
  let needed: number | undefined
  seams.replace(KvService, 'handle', (handle) => {
    return function (head, payload, reply) {
      needed = head.assent && neededBy.get(head.requestId)
      handle.call(this, head, payload, reply)
      needed = undefined
    }
  })
  seams.replace(Replica, 'awaitReadable', (awaitReadable) => {
    return function (reply, ...rest) {
      const mustSee = needed ?? checker.acknowledged(this.group)
      awaitReadable.call(
        this,
        (refusal, index) => {
          if (refusal === null && current() !== null) look(() => checker.onRead(this, mustSee))
          reply(refusal, index)
        },
        ...rest,
      )
    }
  })
  seams.replace(Messenger, 'send', (send) => {
    return function (to, channel, body) {
      if (channel === Channel.kvRequest && current() !== null) {
        const { requestId, group, assent } = readRequestHead(new Reader(body), this.nodeId)
        if (assent !== undefined) neededBy.set(requestId, checker.acknowledged(group))
      }
      if (channel === Channel.raft && current() !== null) {
        const reader = new Reader(body)
        while (reader.remaining > 0) {
          const group = reader.varint()
          const sender = memberId(this.nodeId, reader.varint())
          const receiver = memberId(nodeAt(to) ?? to, reader.varint())
          const message = decodeMessage(reader, sender, receiver)
          look(() => checker.onSend(this.nodeId, group, message))
        }
      }
      return send.call(this, to, channel, body)
    }
  })
  // Jobs have no part in a simulation, and their runner removes a folder of the real file system when it closes.
  seams.replace(JobRunner, 'close', () => async () => {})
}
