/** TODO */

import { InvalidArgumentError } from '../../base/errors.js'
import type { Address } from '../../transport/transport.js'
import type { ClusterNode } from './cluster-map.js'

/** The maximum number of groups that own shards. */
export const maxGroups = 1024
export const maxShards = 4096
export const maxNodes = 256
export const maxReplicas = 7
/** The level has one byte in each frame. */
export const maxLevel = 255

/** Throws InvalidArgumentError unless these are nodes with an id and an address each. */
export function checkFounders(nodes: readonly ClusterNode[]): void {
  if (!Array.isArray(nodes))
    throw new InvalidArgumentError(`Expected the bootstrap nodes to be a list, got ${typeof nodes}`)
  for (const node of nodes as readonly (ClusterNode | null | undefined)[]) {
    checkNodeId(node?.id as string)
    checkAddress(node?.address as string)
  }
}

/** A node id: 1 to 64 characters of letters, digits, `.`, `_` and `-`. Returns it or throws InvalidArgumentError. */
export function checkNodeId(id: string): string {
  if (typeof id !== 'string' || !/^[\w.-]{1,64}$/.test(id)) {
    throw new InvalidArgumentError(
      `Expected a node id of 1 to 64 letters, digits, '.', '_' or '-', got ${JSON.stringify(id)}`,
    )
  }
  return id
}

export function checkAddress(address: Address): Address {
  if (typeof address !== 'string' || address === '')
    throw new InvalidArgumentError(`Expected an address, got ${JSON.stringify(address)}`)
  return address
}

export function wholeNumber(name: string, value: number, least: number, most: number): void {
  if (!Number.isInteger(value) || value < least || value > most) {
    throw new InvalidArgumentError(`Expected \`${name}\` to be a whole number from ${least} to ${most}, got ${value}`)
  }
}
