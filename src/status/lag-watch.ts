/**
 * LagWatch lets a leader name the voters that respond, but are far behind. Such a voter cannot tell by itself, because a
 * leader sends no commit index beyond a follower's log.
 *
 * Invariant: lag is measured in time, so neither a burst of writes nor an idle group makes a voter count as behind.
 */
import { type NodeId, nodeOf } from '../base/node-id.js'
import type { Runtime } from '../base/runtime.js'
import type { Replica } from '../engine/replica.js'
import { isWorking } from '../raft/quorum.js'

interface Sample {
  readonly term: number
  readonly commitIndex: number
  readonly atMs: number
}

const maxLagMs = 5000
const sampleIntervalMs = 500

export class LagWatch {
  readonly #runtime: Runtime
  /** The samples of a leader's term, oldest first. They begin with the last one that has reached `maxLagMs`. */
  readonly #samples = new WeakMap<Replica, readonly Sample[]>()

  constructor(runtime: Runtime) {
    this.#runtime = runtime
  }

  /** Call this about once a second. */
  sample(replicas: readonly Replica[]): void {
    const atMs = this.#runtime.nowMs()
    for (const replica of replicas.filter(({ isLeader }) => isLeader)) {
      const { term, commitIndex } = replica.core
      const samples = this.#samples.get(replica)?.filter((sample) => sample.term === term) ?? []
      if (atMs - (samples.at(-1)?.atMs ?? Number.NEGATIVE_INFINITY) < sampleIntervalMs) continue
      while (atMs - (samples[1]?.atMs ?? atMs) >= maxLagMs) samples.shift()
      this.#samples.set(replica, [...samples, { term, commitIndex, atMs }])
    }
  }

  /** Returns the voters that lack an entry which this leader had committed `maxLagMs` ago. */
  behind(replica: Replica): NodeId[] {
    const { core, isLeader } = replica
    const oldest = this.#samples.get(replica)?.[0]
    if (!isLeader || oldest?.term !== core.term || this.#runtime.nowMs() - oldest.atMs < maxLagMs) return []
    return core
      .progress()
      .filter((each) => isWorking(each) && each.matchIndex < oldest.commitIndex)
      .flatMap(({ peer }) => (core.configuration.voters.includes(peer) ? [nodeOf(peer)] : []))
  }
}
