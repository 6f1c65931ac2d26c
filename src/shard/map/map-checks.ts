/** The limits of a cluster map, and the checks that both options and decoded maps must pass. */

import { InvalidArgumentError } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import type { Address } from '../../transport/transport.js'
import type { ClusterNode } from './cluster-map.js'

/** The maximum number of groups that own shards. */
export const maxGroups = 1024
export const maxShards = 4096
export const maxNodes = 256
export const maxReplicas = 7
/** Each frame has one byte for the protocol version. */
export const highestProtocolVersion = 255

/** Throws InvalidArgumentError unless `nodes` is an array in which each entry has a valid id and address. */
export function checkInitialMembers(nodes: readonly ClusterNode[]): void {
  if (!Array.isArray(nodes))
    throw new InvalidArgumentError(`Expected the bootstrap nodes to be an array, got ${typeof nodes}`)
  for (const node of nodes as readonly (ClusterNode | null | undefined)[]) {
    checkNodeId(node?.id as string)
    checkAddress(node?.address as string)
  }
}

/** Returns the id if it has 1 to 64 letters, digits, `.`, `_` or `-`, and otherwise throws InvalidArgumentError. */
export function checkNodeId(id: string): string {
  return checkName('a node id', id)
}

/** Like `checkNodeId`, for the name of a zone. */
export function checkZone(zone: string): string {
  return checkName('a zone', zone)
}

function checkName(kind: string, name: string): string {
  if (typeof name !== 'string' || !/^[\w.-]{1,64}$/.test(name)) {
    throw new InvalidArgumentError(
      `Expected ${kind} of 1 to 64 letters, digits, '.', '_' or '-', got ${typeof name === 'string' ? JSON.stringify(name) : describe(name)}`,
    )
  }
  return name
}

export function checkAddress(address: Address): Address {
  if (typeof address !== 'string' || address === '')
    throw new InvalidArgumentError(`Expected an address to be a non-empty string, got ${describe(address)}`)
  return address
}

export function checkInteger(name: string, value: number, min: number, max: number): void {
  if (!Number.isInteger(value) || value < min || value > max) {
    throw new InvalidArgumentError(`Expected \`${name}\` to be an integer from ${min} to ${max}, got ${value}`)
  }
}
