/**
 * `openNode` validates the options, and assembles a member (assemble-member.ts) or a client (assemble-client.ts).
 *
 * Invariant: a node with data rejoins the cluster that its data directory names. Only `bootstrap` creates a cluster.
 */

import { optionTable, takeOptions } from '../base/options/options.js'
import { openClient } from './assemble-client.js'
import { openMember } from './assemble-member.js'
import { checkNodeValues } from './check-values.js'
import type { Node } from './node.js'
import type { NodeOptions } from './options.js'

/**
 * Opens an embedded node. What it does depends on the data directory and the options:
 *
 * - If the directory has data, the node rejoins its cluster.
 * - If the directory is empty, `bootstrap` creates a cluster, and `seeds` joins an existing one.
 * - With `role: 'client'`, the node stores no data and finds the cluster through `seeds`.
 *
 * The promise can resolve before the cluster is able to serve. Calls wait for that, and so does `node.ready()`.
 *
 * @throws InvalidArgumentError if an option is invalid.
 * @throws UnavailableError if no seed responds within `openTimeoutMs`.
 * @throws CorruptionError if the data directory is corrupt, unless `rejoinIfCorrupt` lets the node rejoin.
 * @throws QuorateError `OPEN_FAILED` if the data directory cannot be created, read or written.
 * @throws RefusedError `WRONG_NODE`, `WRONG_CLUSTER`, `WRONG_FOLDER` or `FOLDER_IN_USE` if the data directory is not
 * this node's to use; `REMOVED` if it belongs to a removed node; `NO_DATA` if it is empty and neither `bootstrap` nor
 * `seeds` is set; `WRONG_PROTOCOL` if the cluster needs a later release.
 * @example
 * const node = await openNode({
 *   location: './data', id: 'a', transport: tcp({ listen: '127.0.0.1:7001' }),
 *   bootstrap: { nodes: [{ id: 'a', address: '127.0.0.1:7001' }] },
 * })
 * await node.kv.put('greeting', 'hello')
 */
export async function openNode(rawOptions: NodeOptions): Promise<Node> {
  const options =
    rawOptions?.role === 'client'
      ? takeOptions(optionTable.client, rawOptions)
      : takeOptions(optionTable.member, rawOptions)
  checkNodeValues(options)
  return options.role === 'client' ? openClient(options) : openMember(options)
}
