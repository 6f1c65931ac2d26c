/**
 * Works out how a command would change the size of a group's data, and which kind of write it therefore is. It looks
 * only at the effect and at reserved keys, so it needs no help from the clients of locks and queues.
 *
 * Invariant: it changes nothing. It sees the applied state, so writes in flight can make its result inexact.
 */

import { fromLatin1, toLatin1 } from '../../base/bytes.js'
import { type CommandInBatch, CommandType } from '../../protocol/entries/command.js'
import { partsOf, readStep } from '../../protocol/entries/commit-step.js'
import { readTransaction, runTransaction } from '../../protocol/entries/transaction.js'
import type { KeyWrite } from '../../protocol/keys/footprint.js'
import { isCatalogName, isClaimName } from '../../protocol/keys/reserved-keys.js'
import { meetsConditions } from '../machine/commands.js'
import type { KvMachine } from '../machine/kv-machine.js'

export interface Growth {
  /** The change in the total length of the keys and values. */
  readonly bytes: number
  /**
   * The length of the keys and values that it stores, whatever they replace. Emptying a value does not count, and
   * neither does renewing a claim.
   */
  readonly writtenBytes: number
  /**
   * - `removal` deletes a key or stores no value. It may write something in its place, as a failed queue job does.
   * - `hold` adds only small keys with a lease, as a lock does.
   * - `claim` adds a small key with a TTL and rewrites another, as the claim on a job does.
   * - `overwrite` replaces values with others that are hardly larger.
   * - `addition` is any other write.
   */
  readonly kind: 'removal' | 'hold' | 'claim' | 'overwrite' | 'addition'
}

/** A value that grows by no more than this counts as overwritten. It covers a counter or a new field. */
const slackBytes = 64
const maxHoldBytes = 16 * 1024
/** A claim names its worker's node and host. */
const maxClaimBytes = 1024
const shortestCounter = new Uint8Array(1)

/** Throws CorruptionError if a value cannot be read. */
export function growthOf(machine: KvMachine, command: CommandInBatch): Growth {
  const changes = writesOf(machine, command).map(({ name, value: written, expiry, isSum }) => {
    const before = machine.read(fromLatin1(name))
    // A counter hardly changes its length.
    const value = isSum && before ? before.value : written
    const bytes = (value ? name.length + value.length : 0) - (before ? name.length + before.valueBytes : 0)
    return { name, exists: before !== undefined, value, expiry, bytes }
  })
  const bytes = sumOf(changes)
  // A delete in an indexed view, or the removal of an index, may have to update the view's catalog.
  const stored = changes.filter(({ name, value }) => value !== null && !isCatalogName(name))
  const created = stored.filter(({ exists }) => !exists)
  const replaced = stored.filter(({ exists }) => exists)
  const storesNothing =
    created.length === 0 && replaced.every(({ name, value }) => value!.length === 0 || isClaim(name, value!))
  if (storesNothing) return { bytes, writtenBytes: 0, kind: 'removal' }
  const sizes = { bytes, writtenBytes: stored.reduce((sum, { name, value }) => sum + name.length + value!.length, 0) }
  if (changes.some(({ exists, value }) => exists && value === null)) return { ...sizes, kind: 'removal' }
  if (sumOf(replaced) > slackBytes * replaced.length) return { ...sizes, kind: 'addition' }
  if (created.length === 0) return { ...sizes, kind: 'overwrite' }
  // A TTL alone makes no hold, or a cache would use up the space that locks need. A claim also rewrites what it claims.
  const unleased = created.filter(({ expiry }) => typeof expiry !== 'object')
  const areClaims =
    unleased.length <= replaced.length &&
    unleased.every(
      ({ name, expiry, value }) => typeof expiry === 'number' && (value!.length <= slackBytes || isClaim(name, value!)),
    )
  if (!areClaims || bytes > maxHoldBytes) return { ...sizes, kind: 'addition' }
  return { ...sizes, kind: unleased.length > 0 ? 'claim' : 'hold' }
}

const isClaim = (name: string, value: Uint8Array) => isClaimName(name) && value.length <= maxClaimBytes

const sumOf = (changes: readonly { bytes: number }[]): number => changes.reduce((sum, { bytes }) => sum + bytes, 0)

/** A command whose condition fails writes nothing, and its caller should learn of the condition. */
function writesOf(machine: KvMachine, command: CommandInBatch): readonly KeyWrite[] {
  const { type, fence, lifetime: expiry } = command
  // These add no values, so none need to be read.
  if (type === CommandType.delete || type === CommandType.lease || type === CommandType.guard) return []
  if (type === CommandType.step)
    return partsOf(readStep(command.value!), command.shard).flatMap(({ footprint }) => footprint.writes)
  if (fence !== undefined && fence.revision !== (machine.read(fence.key)?.revision ?? 0)) return []
  if (type === CommandType.transaction) {
    const state = { revision: 0, read: (name: string) => machine.read(fromLatin1(name)) }
    const writes = runTransaction(readTransaction(command.value!), state)?.writes ?? []
    return Array.from(writes, ([name, written]) => ({ name, value: written?.value ?? null, expiry: written?.lifetime }))
  }
  const before = machine.read(command.key)
  if (!meetsConditions(command, before ?? null)) return []
  const isSum = type === CommandType.increment
  return [{ name: toLatin1(command.key), value: isSum ? shortestCounter : command.value, expiry, isSum }]
}
