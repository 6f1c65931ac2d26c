/**
 * Checks a history of list appends and reads for strict serializability, with the method of Kingsbury and Alvaro's
 * Elle: the history is valid if its reads agree on each key's order and its dependency graph has no cycle.
 *
 * Every edge holds in every serial order that explains the history, so a reported anomaly is never a false alarm. End
 * a history with a read of every key: an append that no read shows has no known position. This directory imports
 * nothing from the product or from the simulators.
 */
import { DependencyGraph, type Edge, type EdgeKind } from './graph.js'
import { type Anomaly, type AnomalyKind, describeTransaction, type TransactionRecord } from './history.js'
import { type KeyOrder, KeyOrders } from './key-orders.js'

/** A cycle is named after the first of these sets of edges that contains one. */
const CYCLES: readonly (readonly [AnomalyKind, readonly EdgeKind[]])[] = [
  ['write-cycle', ['write-write']],
  ['circular-information-flow', ['write-write', 'write-read']],
  ['anti-dependency-cycle', ['write-write', 'write-read', 'read-write']],
  ['real-time-cycle', ['write-write', 'write-read', 'read-write', 'real-time']],
]

/**
 * Returns the anomalies of a history: none if it is strictly serializable. A cycle is searched only if there is no
 * simpler anomaly, and at most one is reported. Throws a RangeError if an element is appended to a key twice.
 */
export function checkSerializability(history: readonly TransactionRecord[]): Anomaly[] {
  const { keys, committed, anomalies } = new KeyOrders(history)
  if (anomalies.length > 0) return anomalies
  const graph = new DependencyGraph(history.length)
  for (const key of keys.values()) addKeyEdges(graph, key)
  addRealTimeEdges(graph, history, [...committed])
  for (const [kind, edgeKinds] of CYCLES) {
    const cycle = graph.findCycle(edgeKinds)
    if (cycle === null) continue
    return [{ kind, message: cycle.map(describeEdge).join('; '), transactions: cycle.map(({ from }) => from) }]
  }
  return []
}

/** Formats an anomaly for a person, with one line for each transaction involved. */
export function describeAnomaly(history: readonly TransactionRecord[], anomaly: Anomaly): string {
  const lines = anomaly.transactions.map((position) => `  ${describeTransaction(history, position)}`)
  return [`${anomaly.kind}: ${anomaly.message}`, ...lines].join('\n')
}

function addKeyEdges(graph: DependencyGraph, { key, appends, order, reads, unseenWriters }: KeyOrder): void {
  const writers = order.map((element) => appends.get(element)!.writer)
  for (let index = 1; index < writers.length; index++) {
    graph.add(writers[index - 1]!, writers[index]!, 'write-write', key)
  }
  // Readers of the whole order precede all unseen writers. A junction would give a transaction that is both a false
  // cycle, so such a transaction takes the junction's place.
  const both = reads.find(({ reader, length }) => length === order.length && unseenWriters.has(reader))
  const beforeUnseen = both?.reader ?? graph.addJunction()
  for (const { reader, length } of reads) {
    if (length > 0) graph.add(writers[length - 1]!, reader, 'write-read', key)
    graph.add(reader, writers[length] ?? beforeUnseen, 'read-write', key)
  }
  for (const writer of unseenWriters) {
    if (writers.length > 0) graph.add(writers.at(-1)!, writer, 'write-write', key)
    graph.add(beforeUnseen, writer, 'read-write', key)
  }
}

/** Links a chain of junctions, one for each acknowledgement, to the transactions that start after it. */
function addRealTimeEdges(graph: DependencyGraph, history: readonly TransactionRecord[], committed: number[]): void {
  const byEnd = committed.filter((position) => history[position]!.outcome === 'ok')
  byEnd.sort((a, b) => history[a]!.end - history[b]!.end)
  let ended = 0
  let latest: number | undefined
  for (const position of committed.toSorted((a, b) => history[a]!.start - history[b]!.start)) {
    for (; ended < byEnd.length && history[byEnd[ended]!]!.end < history[position]!.start; ended++) {
      const junction = graph.addJunction()
      graph.add(byEnd[ended]!, junction, 'real-time', null)
      if (latest !== undefined) graph.add(latest, junction, 'real-time', null)
      latest = junction
    }
    if (latest !== undefined) graph.add(latest, position, 'real-time', null)
  }
}

function describeEdge({ from, to, kind, key }: Edge): string {
  switch (kind) {
    case 'write-write':
      return `T${from} appended to ${key} before T${to} did`
    case 'write-read':
      return `T${from} appended to ${key} what T${to} read`
    case 'read-write':
      return `T${from} read ${key} without the append of T${to}`
    case 'real-time':
      return `T${from} ended before T${to} started`
  }
}
