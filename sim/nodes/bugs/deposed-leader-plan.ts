/**
 * Scripts the rare situation in which a relayed assent would cause a stale read. The reader must have a replica that
 * does not vote, and its relay must have elected a new leader that the old leader has not heard of.
 */
import type { NodePlan } from '../plan.js'
import type { NodeFaultKind, PlannedFault, PlannedOperation } from '../planned-events.js'

const [successor, leader, relay, reader] = [0, 1, 2, 3]
/** The amounts that choose the direction of a silent link. */
const [bothWays, outgoing] = [0, 1]
const transferMs = 2000

/** Replaces the faults and operations of a plan. Its first operation supplies the key and the options. */
export function deposeBehindRelay(plan: NodePlan): NodePlan {
  const fault = (atMs: number, kind: NodeFaultKind, node: number, peer: number, amount = bothWays): PlannedFault => ({
    atUs: atMs * 1000,
    kind,
    node,
    peer,
    amount,
    group: 1,
    durationUs: transferMs * 1000,
  })
  const calls = (op: PlannedOperation['op'], client: number, fromMs: number, everyMs: number) =>
    Array.from({ length: 20 }, (_, number) => ({
      ...plan.operations[0]!,
      op,
      client,
      atUs: (fromMs + number * everyMs) * 1000,
      timeoutMs: 2000,
    }))
  return {
    ...plan,
    nodes: 4,
    replicas: 4,
    faultyUs: (transferMs + 200) * 1000,
    network: { ...plan.network, delayMeanUs: 100 },
    faults: [
      fault(1300, 'transfer', -1, leader),
      // The reader goes on hearing the leader, because a replica without a leader gives no assent.
      fault(1400, 'silent-link', reader, leader, outgoing),
      fault(1400, 'silent-link', reader, successor),
      fault(transferMs - 20, 'demote', leader, reader),
      fault(transferMs, 'silent-link', successor, leader, outgoing),
      fault(transferMs, 'transfer', -1, successor),
    ],
    operations: [
      ...calls('get', reader, 1400, 30),
      ...calls('get', reader, transferMs, 2),
      ...calls('put', successor, transferMs + 5, 2),
      ...calls('put', relay, transferMs + 5, 2),
    ],
  }
}
