/**
 * PinService is the part of KvService that begins, confirms, renews and releases pins. While a snapshot of several
 * groups is being taken, it holds the group's responses (docs/internals/pins.md).
 *
 * Invariants:
 * 1. A hold lasts from the pin's entry until the reader's next step, or until its time limit. It is confirmed only if
 *    it has lasted until then, and the group has had neither another leader nor a backup barrier meanwhile.
 * 2. A group has one hold at a time. Otherwise two snapshots could each contain a write that the other lacks.
 * 3. Holds take a limited share of a leader's time.
 */
import { CorruptionError } from '../../base/errors.js'
import type { Cancel } from '../../base/runtime.js'
import { metaGroup, stampEntry } from '../../protocol/entries/command.js'
import { ReplyStatus, type RequestHead } from '../../protocol/messages/kv-protocol.js'
import {
  maxHoldMs,
  PinAction,
  PinPurpose,
  type PinRefusal,
  type PinStep,
  readPinStep,
} from '../../protocol/messages/pin-protocol.js'
import type { ReplyTo } from '../../protocol/messages/replies.js'
import { maxPins } from '../machine/pins/pins.js'
import type { ServedReplica } from '../served-replica.js'
import { refuse } from '../served-replica.js'
import type { ServiceContext } from './shard-gate.js'
import type { WatchService } from './watch-service.js'

/** Holds take at most this share of the time. Unused time is saved up for `creditMs`. */
const holdShare = 0.1
const creditMs = 1000
const fullWaitMs = 200
/** A bound may be longer than a key by the prefix of the indexes, and a final zero byte. */
const boundSlackBytes = 32

interface Hold {
  readonly holder: string
  readonly term: number
  readonly lastBarrier: unknown
  /** Set once the pin's entry has been applied. */
  active?: { readonly index: number; readonly sinceMs: number; readonly cancel: Cancel }
}

interface Request {
  readonly replica: ServedReplica
  readonly step: Required<PinStep>
  readonly payload: Uint8Array
  /** It is held like every response that reveals state. */
  readonly reply: ReplyTo
  readonly replyNow: ReplyTo
}

export class PinService {
  readonly #context: ServiceContext
  readonly #watches: WatchService
  readonly #holds = new WeakMap<ServedReplica, Hold>()
  /** The local time before which a replica begins no further hold. */
  readonly #nextHoldMs = new WeakMap<ServedReplica, number>()

  constructor(context: ServiceContext, watches: WatchService) {
    this.#context = context
    this.#watches = watches
  }

  serve(replica: ServedReplica, payload: Uint8Array, head: RequestHead, reply: ReplyTo, replyNow: ReplyTo): void {
    const { gate, limits } = this.#context
    const step = readPinStep(payload)
    const bounds = step.pins.flatMap(({ ranges }) => ranges.flatMap(({ gte, lt }) => [gte, lt ?? '']))
    if (replica.group === metaGroup || bounds.some(({ length }) => length > limits.maxKeyBytes + boundSlackBytes))
      throw new CorruptionError('The range of the snapshot is not valid', 'MALFORMED')
    if (replica.stopped) return refuse(replica, 'stopped', reply)
    if (!replica.isLeader) return refuse(replica, 'not-leader', reply)
    const retry = () => this.serve(replica, payload, head, reply, replyNow)
    if (!gate.ownsAll(replica, gate.checkShards(step.shards), head, reply, retry)) return
    const request = { replica, step, payload, reply, replyNow }
    if (step.action === PinAction.begin) return this.#begin(request)
    const hold = this.#holds.get(replica)
    const own = hold?.holder === step.holder ? hold : undefined
    this.#endHold(replica, own)
    if (step.action === PinAction.confirm) this.#confirm(request, own)
    else propose(request, () => replyNow(ReplyStatus.done, encode({})))
  }

  #begin(request: Request): void {
    const { replica, step, reply, replyNow } = request
    const { runtime } = this.#context
    const { pins, barriers } = replica.machine
    if (pins.open.length + step.pins.length > maxPins)
      return decline(request, `has reached its limit of ${maxPins} open snapshots`, fullWaitMs)
    if (step.holdMs > 0) {
      const waitMs = (this.#nextHoldMs.get(replica) ?? Number.NEGATIVE_INFINITY) - runtime.nowMs()
      if (barriers.isOpen) return decline(request, 'is starting a backup')
      if (this.#holds.has(replica) || waitMs > 0) return decline(request, 'is busy with other snapshots', waitMs)
    }
    // If the history is not retained after all, a watch from the cursor reports the gap.
    if (step.purpose === PinPurpose.watch) this.#watches.retainNow(replica, step.shards)
    if (step.holdMs === 0) return propose(request, (index) => report(request, index, reply))
    const hold: Hold = { holder: step.holder, term: replica.term, lastBarrier: barriers.last }
    const end = () => this.#endHold(replica, hold)
    this.#holds.set(replica, hold)
    // This runs before the next entry is applied.
    const start = (index: number) => {
      if (this.#holds.get(replica) === hold) {
        hold.active = { index, sinceMs: runtime.nowMs(), cancel: runtime.schedule(step.holdMs, end) }
        barriers.holdForPin(true)
      }
      report(request, index, replyNow)
    }
    propose(request, start, end)
  }

  #endHold(replica: ServedReplica, hold: Hold | undefined): void {
    if (hold === undefined || this.#holds.get(replica) !== hold) return
    this.#holds.delete(replica)
    if (hold.active === undefined) return
    const { sinceMs, cancel } = hold.active
    cancel()
    // A stall of the event loop is not the snapshot's fault.
    const heldMs = Math.min(this.#context.runtime.nowMs() - sinceMs, maxHoldMs)
    const fromMs = Math.max(this.#nextHoldMs.get(replica) ?? Number.NEGATIVE_INFINITY, sinceMs - creditMs)
    this.#nextHoldMs.set(replica, fromMs + heldMs / holdShare)
    replica.machine.barriers.holdForPin(false)
  }

  #confirm(request: Request, hold: Hold | undefined): void {
    const { replica, step, reply } = request
    const { pins, barriers } = replica.machine
    const hasHeld =
      hold?.active?.index === step.index && hold.term === replica.term && hold.lastBarrier === barriers.last
    if (step.holdMs > 0 && !hasHeld) return decline(request, 'could not wait until all groups had responded')
    const point = pins.find(step.pins[0]!.id, step.index)?.point
    const done = () => report(request, step.index, reply)
    // Either way, a majority confirms that this term had not ended when the hold did.
    if (point?.isDecided === false && point.parts.length > 0) propose(request, done)
    else replica.awaitReadable((refusal) => (refusal === null ? done() : refuse(replica, refusal, reply)))
  }
}

const encode = (response: object) => Buffer.from(JSON.stringify(response))

function propose({ replica, payload, reply }: Request, onApplied: (index: number) => void, onRefused?: () => void) {
  stampEntry(payload, replica.logTimeMs())
  replica.propose(payload, (results, refusal) => {
    if (results !== null) return onApplied(results[0]!.revision)
    onRefused?.()
    refuse(replica, refusal!, reply)
  })
}

function report(request: Request, index: number, reply: ReplyTo): void {
  const pin = request.replica.machine.pins.find(request.step.pins[0]!.id, index)
  if (pin === undefined) decline(request, 'could not keep the snapshot')
  else reply(ReplyStatus.done, encode(pin.point.report))
}

function decline({ replyNow }: Request, reason: string, waitMs = 0): void {
  replyNow(ReplyStatus.done, encode({ reason, waitMs: Math.max(waitMs, 0) } satisfies PinRefusal))
}
