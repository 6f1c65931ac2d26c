/**
 * NodeContext is what the components of a node share, and the functions here use it to send requests to other nodes by
 * their ids. Higher layers extend the context: see `ClusterContext` and `MemberContext`.
 *
 * Invariant: a query rejects only with the reason of its signal. Any other failure is the outcome for one node.
 */
import { QuorateError, UnavailableError } from '../../base/errors.js'
import type { NodeId } from '../../base/node-id.js'
import type { Runtime } from '../../base/runtime.js'
import type { Address } from '../transport.js'
import type { RequestMessenger, RequestOptions } from './messenger-types.js'

export interface NodeContext {
  readonly nodeId: NodeId
  readonly runtime: Runtime
  readonly messenger: RequestMessenger
  readonly router: { addressOf(node: NodeId): Address | undefined }
}

/** A request to which a node may fail to respond. */
export interface Query<Response> extends RequestOptions {
  readonly method: string
  /** Default: empty. */
  readonly payload?: Uint8Array
  readonly decode: (reply: Uint8Array) => Response
  /** Returns the node that has responded, if the response says. Another node may have taken over the address. */
  readonly responderOf?: (response: Response) => NodeId | undefined
}

/** Why a query has no response: the node does not permit this client to ask, or no valid response came in time. */
export type QueryFailure = 'forbidden' | 'silent'

export type QueryOutcome<Response> =
  | { readonly node: NodeId; readonly response: Response; readonly failure?: undefined }
  | { readonly node: NodeId; readonly response?: undefined; readonly failure: QueryFailure; readonly error: unknown }

/** A node's id, to which a caller that knows the address may add it. */
type Target = NodeId | { readonly id: NodeId; readonly address: Address }

const emptyPayload = new Uint8Array(0)

/** Returns a node's address. Throws UnavailableError if it is unknown. */
export function requireAddress({ router }: Pick<NodeContext, 'router'>, node: NodeId): Address {
  const address = router.addressOf(node)
  if (address === undefined)
    throw new UnavailableError(`Node ${node} is not in the cluster map, or has lost its address`)
  return address
}

/** Throws UnavailableError if a request that is meant for `node` has reached another node. */
export function checkAddressee({ nodeId }: Pick<NodeContext, 'nodeId'>, node: NodeId): void {
  if (node !== nodeId)
    throw new UnavailableError(`The request reached the wrong node: this is node ${nodeId}, not ${node}`)
}

export async function askNode<Response>(
  context: Pick<NodeContext, 'messenger' | 'router'>,
  target: Target,
  { method, payload = emptyPayload, decode, responderOf, ...options }: Query<Response>,
): Promise<QueryOutcome<Response>> {
  const node = typeof target === 'string' ? target : target.id
  try {
    const address = typeof target === 'string' ? requireAddress(context, node) : target.address
    const response = decode(await context.messenger.request(address, method, payload, options))
    const responder = responderOf?.(response) ?? node
    if (responder !== node) throw new UnavailableError(`its address ${address} is used by node ${responder}`)
    return { node, response }
  } catch (error) {
    options.signal?.throwIfAborted()
    const failure = error instanceof QuorateError && error.code === 'NOT_ALLOWED' ? 'forbidden' : 'silent'
    return { node, failure, error }
  }
}

/** Asks the nodes concurrently. The outcomes are in the order of the nodes. */
export function askNodes<Response>(
  context: Pick<NodeContext, 'messenger' | 'router'>,
  targets: readonly Target[],
  query: Query<Response>,
): Promise<QueryOutcome<Response>[]> {
  return Promise.all(targets.map((target) => askNode(context, target, query)))
}

/** Sends a request that may be lost. Resolves when the node has handled it or has failed to, and never rejects. */
export async function notifyNode(
  context: NodeContext,
  node: NodeId,
  method: string,
  payload: Uint8Array,
  timeoutMs: number,
): Promise<void> {
  await askNode(context, node, { method, payload, timeoutMs, decode: () => null })
}

/** Returns the response, if any. Throws a refusal of this client, which says nothing about the node's health. */
export function permittedResponse<Response>(outcome: QueryOutcome<Response>): Response | undefined {
  if (outcome.failure === 'forbidden') throw outcome.error
  return outcome.response
}
