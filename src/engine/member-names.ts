/**
 * MemberNames: the names of other nodes' replicas, each made once: they are compared and looked up with each message.
 */
import { type MemberId, memberId, type NodeId } from '../base/node-id.js'

/** Lives come from outside: the names are made anew when there are so many. */
const maxNames = 10_000

export class MemberNames {
  readonly #names = new Map<NodeId, Map<number, MemberId>>()
  #count = 0

  of(nodeId: NodeId, life: number): MemberId {
    if (life === 0) return memberId(nodeId, 0)
    let lives = this.#names.get(nodeId)
    if (lives === undefined) {
      lives = new Map()
      this.#names.set(nodeId, lives)
    }
    let name = lives.get(life)
    if (name === undefined) {
      if (++this.#count > maxNames) {
        this.#names.clear()
        this.#count = 0
      }
      name = memberId(nodeId, life)
      lives.set(life, name)
    }
    return name
  }
}
