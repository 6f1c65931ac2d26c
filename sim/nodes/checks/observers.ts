/**
 * Connects the oracle to running nodes through seams on the log store, the cores, the state machines and outgoing
 * messages.
 */

import { Reader } from '../../../src/base/codec.js'
import { memberId } from '../../../src/base/node-id.js'
import { Host } from '../../../src/engine/host.js'
import { KvMachine } from '../../../src/engine/machine/kv-machine.js'
import { addresseeGroup } from '../../../src/engine/raft-messenger.js'
import { Replica } from '../../../src/engine/replica.js'
import { KvService } from '../../../src/engine/service/kv-service.js'
import { GroupLog, type GroupWork } from '../../../src/engine/storage/log/group-log.js'
import { LogStore } from '../../../src/engine/storage/log/log-store.js'
import { JobRunner } from '../../../src/mapreduce/runner.js'
import { readRequestHead } from '../../../src/protocol/messages/kv-protocol.js'
import { RaftCore } from '../../../src/raft/core.js'
import { decodeMessage } from '../../../src/raft/message-codec.js'
import { Channel, Messenger } from '../../../src/transport/rpc/messenger.js'
import { InvariantViolation } from '../../violation.js'
import type { Seams } from '../seams.js'
import type { NodeInvariants } from './checker.js'

export interface ObserverOptions {
  readonly checker: NodeInvariants
  /** Returns the node whose code is running, or null if its process is dead and its code no longer has any effect. */
  readonly current: () => string | null
  /** Returns the name of the node at an address. */
  readonly nodeAt: (address: string) => string | undefined
  /** Attaches a note to the next write to a node's log files. The note is reported when the write is durable. */
  readonly noteWrite: (node: string, note: unknown) => void
  /** Called when a node starts a replica. */
  readonly onReplica: (node: string, replica: Replica) => void
}

/**
 * Runs a check without affecting production code. A violation is not rethrown; it ends the run after the current event.
 */
function runCheck(check: () => void): void {
  try {
    check()
  } catch (error) {
    if (!(error instanceof InvariantViolation)) throw error
  }
}

/** Installs the observers. Call this before injecting a bug, so that the observers see the bug's effects. */
export function observe(seams: Seams, { checker, current, nodeAt, noteWrite, onReplica }: ObserverOptions): void {
  const replicas = new WeakMap<KvMachine, Replica>()

  // A migration only copies what is stored already. It uses a store of its own, from which nothing is ever loaded.
  const started = new WeakSet<LogStore>()
  // The store splits a large write into new items of work, which are recognized by their entries.
  const observed = new WeakSet<object>()
  seams.replace(LogStore, 'write', (write) => {
    return function (works) {
      if (started.has(this))
        for (const each of works) for (const part of [each, ...(each.work?.entries ?? [])]) observed.add(part)
      return write.call(this, works)
    }
  })
  const worksOfFrames = new WeakMap<object, GroupWork[]>()
  seams.replace(GroupLog, 'write', (write) => {
    return function (frame, work) {
      const node = current()
      if (node !== null && observed.has(work.work?.entries[0] ?? work)) {
        // A frame is built and written synchronously.
        worksOfFrames.set(frame, [...(worksOfFrames.get(frame) ?? []), work])
        noteWrite(node, worksOfFrames.get(frame))
      }
      write.call(this, frame, work)
    }
  })
  seams.replace(LogStore, 'load', (load) => {
    return async function (group) {
      started.add(this)
      const loaded = await load.call(this, group)
      const node = current()
      if (node !== null) runCheck(() => checker.onLoaded(node, group, loaded))
      return loaded
    }
  })
  seams.replace(LogStore, 'create', (create) => {
    return function (group, base) {
      const node = current()
      if (node !== null && started.has(this)) runCheck(() => checker.onCreated(node, group, base))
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
        runCheck(() => checker.onCore(node, replica))
        onReplica(node, replica)
      }
      return add.call(this, replica)
    }
  })
  seams.replace(RaftCore, 'drain', (drain) => {
    return function () {
      const output = drain.call(this)
      if (current() !== null) runCheck(() => checker.onDrained(this, output.persist))
      return output
    }
  })
  seams.replace(RaftCore, 'step', (step) => {
    return function (input) {
      if (input.type === 'restored' && current() !== null)
        runCheck(() => checker.onRestored(this, input.index, input.term))
      if (input.type === 'applied' && current() !== null) runCheck(() => checker.onApplied(this, input.index))
      return step.call(this, input)
    }
  })
  seams.replace(KvMachine, 'apply', (apply) => {
    return function (data) {
      const results = apply.call(this, data)
      const replica = replicas.get(this)
      if (replica !== undefined && current() !== null)
        runCheck(() => checker.onCommand(replica.core, replica.appliedIndex + 1, data, results))
      return results
    }
  })
  seams.replace(Replica, 'propose', (propose) => {
    return function (data, reply) {
      if (current() !== null) checker.onProposed(this, data)
      propose.call(this, data, (results, refusal) => {
        if (results !== null && current() !== null) runCheck(() => checker.onAcknowledged(this))
        reply(results, refusal)
      })
    }
  })
  // A read that carries an assent is as old as the assent, so it need not see writes that are acknowledged while the
  // request is in flight.
  const neededBy = new Map<number, number>()
  let needed: number | undefined
  seams.replace(KvService, 'serve', (serve) => {
    return function (head, payload, reply) {
      needed = head.assent && neededBy.get(head.requestId)
      serve.call(this, head, payload, reply)
      needed = undefined
    }
  })
  seams.replace(Replica, 'awaitReadable', (awaitReadable) => {
    return function (reply, ...rest) {
      const mustSee = needed ?? checker.acknowledged(this.group)
      awaitReadable.call(
        this,
        (refusal, index) => {
          if (refusal === null && current() !== null) runCheck(() => checker.onRead(this, mustSee))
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
          if (group !== addresseeGroup) runCheck(() => checker.onSend(this.nodeId, group, message))
        }
      }
      return send.call(this, to, channel, body)
    }
  })
  // Simulations run no jobs, and the job runner would remove a directory on the real file system when it closes.
  seams.replace(JobRunner, 'close', () => async () => {})
}
