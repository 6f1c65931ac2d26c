/**
 * `openNode` validates the options, and assembles a member (assemble-member.ts) or a client (assemble-client.ts).
 *
 * Invariant: a node that has data rejoins the cluster that its data directory names. Only `bootstrap` creates a cluster.
 */

import { InvalidArgumentError } from '../base/errors.js'
import { optionTable, takeOptions } from '../base/options/options.js'
import { checkTimeout } from '../shard/client/operations.js'
import { openClient } from './assemble-client.js'
import { openMember } from './assemble-member.js'
import type { Node } from './node.js'
import type { NodeOptions } from './options.js'

/**
 * Opens a node: with data in its folder it rejoins, with `bootstrap` it creates the cluster, as a client it asks the
 * seeds.
 *
 * Rejects with InvalidArgumentError for wrong options, CorruptionError when the folder is damaged, QuorateError
 * `OPEN_FAILED` when it cannot be made, read or written, UnavailableError when no seed answers, and RefusedError:
 * `WRONG_NODE`, `WRONG_CLUSTER`, `WRONG_FOLDER` or `FOLDER_IN_USE` when the folder is not this node's, `REMOVED` when
 * it is that of a node that was removed, `NO_DATA` when it is empty and neither `bootstrap` nor `seeds` is given,
 * `WRONG_PROTOCOL` when the cluster needs a later release.
 *
 * @example
 * const node = await openNode({
 *   location: './data', id: 'a', transport: tcp({ listen: '127.0.0.1:7001' }),
 *   bootstrap: { nodes: [{ id: 'a', address: '127.0.0.1:7001' }] },
 * })
 * await node.kv.put('greeting', 'hello')
 */
export async function openNode(given: NodeOptions): Promise<Node> {
  const options =
    given?.role === 'client' ? takeOptions(optionTable.client, given) : takeOptions(optionTable.member, given)
  checkValues(options)
  return options.role === 'client' ? openClient(options) : openMember(options)
}

/**
 * Throws InvalidArgumentError. A bound of NaN, as `Number` makes it of a variable that is not set, would bound nothing.
 */
function checkValues({
  role = 'member',
  requestTimeoutMs,
  attemptTimeoutMs,
  openTimeoutMs,
  tuning,
}: NodeOptions): void {
  if (role !== 'member' && role !== 'client')
    throw new InvalidArgumentError(`Expected \`role\` to be 'member' or 'client', got '${role}'`)
  for (const [name, value] of Object.entries({ requestTimeoutMs, attemptTimeoutMs, openTimeoutMs, ...tuning }))
    checkTimeout(name, value ?? 0)
  if ((tuning?.historyKeepMs ?? 1) < 1)
    throw new InvalidArgumentError('Expected `historyKeepMs` to be at least 1: watches are served from the history')
}
