/** StateSurveys asks the other members of a group what their states are good for, and serves that request. */
import { Reader, Writer } from '../../base/codec.js'
import { type NodeId, nodeOf } from '../../base/node-id.js'
import { membersOf } from '../../raft/quorum.js'
import { askNode, checkAddressee, type NodeContext } from '../../transport/rpc/node-context.js'
import type { Replica } from '../replica.js'

/** What a member's state is good for. Each level includes the lower ones. */
export const StateHealth = {
  useless: 0,
  /** It is corrupt, but can serve its intact records. */
  readable: 1,
  /** No damage is known, so it can send a Raft snapshot. */
  sound: 2,
  /** A promise was requested, and the node cannot give it yet. */
  undecided: 3,
  /** The promise: the node has verified the state and is keeping it, so the asking node may discard its own. */
  kept: 4,
} as const
export type StateHealth = (typeof StateHealth)[keyof typeof StateHealth]

/** The health of a group's other members. It is null for a node that has not responded. */
export type Survey = ReadonlyMap<NodeId, StateHealth | null>

export interface HealthRequest {
  readonly group: number
  /** The index after which the log of the asking replica starts. An earlier state is useless to it. */
  readonly minIndex: number
  readonly wantsPromise: boolean
}

export interface StateSurveysOptions extends NodeContext {
  readonly healthOf: (request: HealthRequest) => StateHealth
}

interface SurveyOptions {
  readonly wantsPromise?: boolean
  readonly onResponse?: (node: NodeId, health: StateHealth) => void
}

const method = 'state-health'
const timeoutMs = 1000

export class StateSurveys {
  readonly #options: StateSurveysOptions

  constructor(options: StateSurveysOptions) {
    this.#options = options
    const { messenger, healthOf } = options
    messenger.handle(method, (_from, request) => {
      const reader = new Reader(request)
      checkAddressee(options, reader.text())
      return Uint8Array.of(
        healthOf({ group: reader.varint(), minIndex: reader.varint(), wantsPromise: reader.u8() === 1 }),
      )
    })
  }

  /** Returns a survey to which none of the replica's peers has responded. */
  unanswered({ core }: Replica): Map<NodeId, StateHealth | null> {
    // A replica that has just joined may know no member but its leader.
    const members = [...membersOf(core.configuration), ...(core.leader === null ? [] : [core.leader])]
    const nodes = members.map(nodeOf).filter((node) => node !== this.#options.nodeId)
    return new Map(nodes.map((node) => [node, null]))
  }

  async run(replica: Replica, { wantsPromise = false, onResponse }: SurveyOptions): Promise<Survey> {
    const survey = this.unanswered(replica)
    const request = { group: replica.group, minIndex: replica.core.firstIndex - 1, wantsPromise }
    const ask = async (node: NodeId) => {
      const health = await requestHealth(this.#options, node, request)
      survey.set(node, health)
      if (health !== null) onResponse?.(node, health)
    }
    await Promise.all([...survey.keys()].map(ask))
    return survey
  }
}

/** Resolves to null if the node does not respond. */
export async function requestHealth(
  context: NodeContext,
  node: NodeId,
  { group, minIndex, wantsPromise }: HealthRequest,
): Promise<StateHealth | null> {
  const payload = new Writer(96).text(node).varint(group).varint(minIndex).u8(Number(wantsPromise)).finish()
  const decode = (reply: Uint8Array) => new Reader(reply).u8() as StateHealth
  const { response } = await askNode(context, node, { method, payload, timeoutMs, decode })
  return response ?? null
}

export function nodesWith(survey: Survey, minHealth: StateHealth): NodeId[] {
  return [...survey].flatMap(([node, health]) => (health !== null && health >= minHealth ? [node] : []))
}

/** Transfers a replica's leadership, if it has it, to a voter on one of the nodes. It never rejects. */
export async function handOver(replica: Replica, nodes: readonly NodeId[]): Promise<void> {
  const { core } = replica
  const voter = core.configuration.voters.find((each) => nodes.includes(nodeOf(each)))
  if (voter !== undefined && replica.isLeader && !core.isTransferring) await replica.transfer(voter)
}
