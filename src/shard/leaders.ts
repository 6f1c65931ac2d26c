/**
 * Leaders: asks the leaders of groups to do something, wherever they are.
 *
 * Invariants:
 * 1. All that is asked may be asked again: an answer that is lost, or does not come in time, costs a repeat.
 * 2. A leader's answer counts also when it comes after the repeat: one that is slow is slow each time.
 */

import { UnavailableError } from '../base/errors.js'
import type { NodeId } from '../base/node-id.js'
import { pause } from '../base/pacer.js'
import { isTransient } from '../base/retry.js'
import type { Runtime } from '../base/runtime.js'
import { linkSignals } from '../base/signals.js'
import type { MessengerFace } from '../transport/rpc/messenger.js'
import type { Address } from '../transport/transport.js'
import { decodeAnswer, encodeQuestion, type LeaderAnswer, type LeaderMethod } from './leader-messages.js'
import type { Router } from './router.js'

export interface LeadersOptions {
  readonly messenger: MessengerFace
  readonly runtime: Runtime
  readonly router: Router
}

export interface Question {
  readonly group: number
  readonly method: LeaderMethod
  readonly entry?: Uint8Array
  /** Gives up after so long. */
  readonly timeoutMs: number
  readonly signal: AbortSignal
}

export type Done = Extract<LeaderAnswer, { isLeader: true }> & { readonly node: NodeId }

/** An answer that does not come within this part of the time, or so long, is asked for again. */
const attemptShare = 1 / 4
const longestAttemptMs = 1000
/** For so long a late answer is listened for. */
const longestAnswerMs = 10_000
/** After all members were asked in vain. */
const pauseMs = 10

export class Leaders {
  readonly #options: LeadersOptions
  /** By group: who led it last. */
  readonly #known = new Map<number, NodeId>()

  constructor(options: LeadersOptions) {
    this.#options = options
  }

  /** Resolves to the leader's answer. Rejects with UnavailableError `TIMEOUT`, or what the leader refused it with. */
  async ask(question: Question): Promise<Done> {
    const { signal } = question
    signal.throwIfAborted()
    // One signal serves questions to all groups. And no attempt outlasts its question.
    const linked = linkSignals([signal])
    try {
      return await this.#ask({ ...question, signal: linked.signal })
    } finally {
      // Aborting also releases the link.
      linked.abort(null)
    }
  }

  async #ask({ group, method, entry = new Uint8Array(0), timeoutMs, signal }: Question): Promise<Done> {
    const { messenger, runtime, router } = this.#options
    const request = encodeQuestion(group, entry)
    const endMs = runtime.nowMs() + timeoutMs
    const attemptTimeoutMs = Math.min(timeoutMs * attemptShare, longestAttemptMs)
    let cause: unknown
    let done: Done | undefined
    /** Ends the wait of the present turn. */
    let wake = () => {}
    /** Resolves to who else leads, if the node says so. */
    const askNode = async (node: NodeId, address: Address, limitMs: number) => {
      const answer = decodeAnswer(await messenger.request(address, method, request, { timeoutMs: limitMs, signal }))
      if (!answer.isLeader) return answer.leader
      done ??= { ...answer, node }
      wake()
      return ''
    }
    for (let turn = 0; done === undefined; turn++) {
      signal.throwIfAborted()
      const leftMs = endMs - runtime.nowMs()
      if (leftMs <= 0)
        throw new UnavailableError(`the leader of group ${group} did not answer within ${timeoutMs} ms`, 'TIMEOUT', {
          cause,
        })
      const members = router.membersOf(group)
      if (members.length === 0 && group <= (router.map.lastGroup ?? 0))
        throw new UnavailableError(`group ${group} is no more`)
      const node = this.#known.get(group) ?? members[turn % members.length]
      const address = node === undefined ? undefined : router.addressOf(node)
      this.#known.delete(group)
      let cancel = () => {}
      try {
        if (node !== undefined && address !== undefined) {
          const leader = await new Promise<string>((resolve, reject) => {
            wake = () => resolve('')
            cancel = runtime.schedule(attemptTimeoutMs, wake)
            askNode(node, address, Math.min(leftMs, longestAnswerMs)).then(resolve, reject)
          })
          if (leader !== '' && leader !== node) {
            this.#known.set(group, leader)
            continue
          }
        }
      } catch (error) {
        if (!isTransient(error, { idempotent: false })) throw error
        cause = error
      } finally {
        cancel()
      }
      if (done === undefined) await pause(runtime, pauseMs, signal)
    }
    this.#known.set(group, done.node)
    return done
  }
}
