/**
 * MemberNames interns the member ids of other nodes' replicas, because every message compares them and looks them up.
 */
import { type MemberId, memberId, type NodeId } from '../base/node-id.js'

/** Incarnation numbers come from the network, so the cache is cleared when it exceeds this size. */
const maxNames = 10_000

export class MemberNames {
  readonly #names = new Map<NodeId, Map<number, MemberId>>()
  #count = 0

  of(nodeId: NodeId, incarnation: number): MemberId {
    if (incarnation === 0) return memberId(nodeId, 0)
    let byIncarnation = this.#names.get(nodeId)
    if (byIncarnation === undefined) {
      byIncarnation = new Map()
      this.#names.set(nodeId, byIncarnation)
    }
    let name = byIncarnation.get(incarnation)
    if (name === undefined) {
      if (++this.#count > maxNames) {
        this.#names.clear()
        this.#count = 0
      }
      name = memberId(nodeId, incarnation)
      byIncarnation.set(incarnation, name)
    }
    return name
  }
}
