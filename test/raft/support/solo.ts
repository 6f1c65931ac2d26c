/**
 * A single core whose peers, disk and clock are played by the test, so that the test can check its output message by
 * message.
 *
 * 1. `drain` returns the core's output, and holds its persist work until `persist` is called. `settle` repeats both
 *    until nothing is left, and returns the messages that were sent.
 * 2. `persist` delivers the messages that the core sent to itself.
 */
import type { MemberId } from '../../../src/base/node-id.js'
import { RaftCore } from '../../../src/raft/core.js'
import type {
  AppendReply,
  AppendRequest,
  Assent,
  Entry,
  HardState,
  Heartbeat,
  Message,
  MessageAfterPersist,
  Output,
  PersistWork,
  RaftOptions,
} from '../../../src/raft/types.js'
import { entriesAsRuns, logOf } from './entries.js'

export interface SoloOptions {
  readonly voters?: readonly MemberId[]
  readonly learners?: readonly MemberId[]
  readonly hardState?: HardState
  /** The term of each entry in the initial log. */
  readonly terms?: readonly number[]
  readonly raft?: Partial<RaftOptions>
}

type Fields<M extends Message> = Partial<Omit<M, 'type' | 'to'>> & { readonly from: MemberId }

export class Solo {
  readonly core: RaftCore
  readonly entries: readonly Entry[]
  nowMs = 0
  /** All output since the start. */
  readonly outputs: Output[] = []
  #works: PersistWork[] = []
  #waiting: MessageAfterPersist[] = []
  #proposal = 0

  constructor(options: SoloOptions = {}) {
    this.entries = logOf(options.terms ?? [])
    const lastTerm = options.terms?.at(-1) ?? 0
    this.core = new RaftCore({
      id: 'n1',
      configurations: [
        {
          index: 0,
          configuration: {
            voters: options.voters ?? ['n1', 'n2', 'n3'],
            learners: options.learners ?? [],
            votersOutgoing: [],
          },
        },
      ],
      hardState: options.hardState ?? { term: lastTerm, vote: null },
      terms: entriesAsRuns(this.entries),
      lastIndex: this.entries.length,
      snapshotIndex: 0,
      snapshotTerm: 0,
      commitIndex: 0,
      nowMs: 0,
      electionTimeoutMs: 100,
      heartbeatIntervalMs: 10,
      maxInflightBytes: 1000,
      maxAppendBytes: 400,
      maxTailBytes: 1 << 20,
      maxUncommittedBytes: 1 << 20,
      random: () => 0.5,
      ...options.raft,
    })
  }

  tick(durationMs: number): this {
    this.nowMs += durationMs
    this.core.step({ type: 'tick', nowMs: this.nowMs })
    return this
  }

  message(message: Message): this {
    this.core.step({ type: 'message', message })
    return this
  }

  append(fields: Fields<AppendRequest>): this {
    return this.message({
      type: 'append-request',
      to: 'n1',
      term: this.core.term,
      previousIndex: 0,
      previousTerm: 0,
      entries: [],
      commitIndex: 0,
      session: 1,
      sequence: 1,
      ...fields,
    })
  }

  heartbeat(fields: Fields<Heartbeat>): this {
    return this.message({ type: 'heartbeat', to: 'n1', term: this.core.term, commitIndex: 0, round: 0, ...fields })
  }

  /** Delivers a follower's acceptance of a request, acknowledging entries up to `matchIndex`. */
  accept(request: Pick<AppendRequest, 'to' | 'session' | 'sequence'>, matchIndex: number): this {
    const { to, session, sequence } = request
    return this.#reply({ from: to, session, sequence, accepted: true, matchIndex, conflictTerm: 0, conflictIndex: 0 })
  }

  reject(
    request: Pick<AppendRequest, 'to' | 'session' | 'sequence'>,
    conflictTerm: number,
    conflictIndex: number,
  ): this {
    const { to, session, sequence } = request
    return this.#reply({ from: to, session, sequence, accepted: false, matchIndex: 0, conflictTerm, conflictIndex })
  }

  #reply(fields: Omit<AppendReply, 'type' | 'to' | 'term'>): this {
    return this.message({ type: 'append-reply', to: 'n1', term: this.core.term, ...fields })
  }

  replyToHeartbeat(from: MemberId, round = 0): this {
    return this.message({ type: 'heartbeat-reply', from, to: 'n1', term: this.core.term, round })
  }

  propose(text: string): number {
    const id = ++this.#proposal
    this.core.step({ type: 'propose', id, data: new TextEncoder().encode(text) })
    return id
  }

  read(id: number, assent?: Assent): this {
    this.core.step({ type: 'read', id, assent })
    return this
  }

  /** Drains the core. The persist work is held until `persist` is called. */
  drain(): Output {
    const output = this.core.drain()
    this.outputs.push(output)
    if (output.persist !== null) this.#works.push(output.persist)
    this.#waiting.push(...output.sendAfterPersist)
    return output
  }

  /**
   * Reports all drained work as durable, delivers the core's messages to itself, and returns its messages to other
   * replicas.
   */
  persist(): MessageAfterPersist[] {
    const last = this.#works.at(-1)
    this.#works = []
    if (last !== undefined) this.core.step({ type: 'persisted', sequence: last.sequence })
    const released = this.#waiting
    this.#waiting = []
    for (const message of released) if (message.to === 'n1') this.core.step({ type: 'message', message })
    return released.filter(({ to }) => to !== 'n1')
  }

  /** Drains and persists until nothing is left, and returns all messages sent to other replicas. */
  settle(): Message[] {
    const sent: Message[] = []
    while (this.core.dirty || this.#works.length > 0 || this.#waiting.length > 0) {
      sent.push(...this.drain().sendNow)
      sent.push(...this.persist())
    }
    return sent
  }

  /** Lets the election timer expire, and returns the messages that were sent. */
  timeout(): Message[] {
    // Tick twice, because the first tick after a pause postpones the campaign.
    for (let tickCount = 0; tickCount < 2 && this.core.role === 'follower'; tickCount++) {
      // Round up to a whole interval, because heartbeats are sent at multiples of it.
      this.nowMs = Math.max(this.nowMs, Math.ceil(this.core.nextTickMs / 10) * 10)
      this.tick(0)
    }
    while (this.core.role === 'follower' && this.core.nextTickMs > this.nowMs && this.core.leader !== null)
      this.tick(this.core.nextTickMs - this.nowMs)
    return this.settle()
  }

  /** Delivers a follower's reply to a vote or pre-vote request. */
  vote(request: Message, granted = true): this {
    if (request.type === 'pre-vote-request') {
      const term = granted ? request.term : request.term - 1
      return this.message({
        type: 'pre-vote-reply',
        from: request.to,
        to: 'n1',
        term,
        granted,
        sequence: request.sequence,
      })
    }
    if (request.type !== 'vote-request') throw new Error(`Expected a vote or pre-vote request, got ${request.type}`)
    return this.message({
      type: 'vote-reply',
      from: request.to,
      to: 'n1',
      term: request.term,
      granted,
      sequence: request.sequence,
    })
  }

  /** Wins an election with every vote, and returns the messages sent on winning. */
  lead(): Message[] {
    const sent = this.campaign()
    if (this.core.role !== 'leader') throw new Error(`Expected the core to be leader, but it is ${this.core.role}`)
    return sent
  }

  /** Campaigns and receives every vote, then returns the messages sent afterwards. */
  campaign(): Message[] {
    for (const message of this.timeout()) if (message.type === 'pre-vote-request') this.vote(message)
    for (const message of this.settle()) if (message.type === 'vote-request') this.vote(message)
    return this.settle()
  }

  /** Wins an election, and makes every follower accept the leader's whole log. */
  leadAndReplicate(): this {
    for (const message of this.lead())
      if (message.type === 'append-request') this.accept(message, message.previousIndex + message.entries.length)
    for (const message of this.settle())
      if (message.type === 'append-request') this.accept(message, message.previousIndex + message.entries.length)
    this.settle()
    return this
  }
}

/** Filters messages by type and, if `to` is given, by receiver. */
export function only<T extends Message['type']>(
  messages: readonly Message[],
  type: T,
  to?: MemberId,
): Extract<Message, { type: T }>[] {
  return messages.filter(
    (message): message is Extract<Message, { type: T }> =>
      message.type === type && (to === undefined || message.to === to),
  )
}
