/**
 * The ids of jobs: as callers give and see them, and as they appear in keys.
 *
 *     public          stored
 *     welcome-bob     #{welcome-bob}     an id without a tag becomes its own tag
 *     {order 7}mail   {order 7}mail      so does a generated id, whose tag is random or that of `near`
 *     acme{}event-7   #{acme}event-7     a job of the group "acme"
 *
 * Invariants:
 * 1. A stored id contains a `{tag}`, so all keys of a job are in one shard. All jobs of a group have the same tag.
 * 2. No release has accepted either form of a grouped job's id for another job.
 */

import { InvalidArgumentError } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import type { Runtime } from '../base/runtime.js'
import type { StoreClock } from '../base/store-clock.js'
import { formatTag, hasTag, tagOfString } from '../protocol/keys/sharding.js'
import { type Due, dueNow, ranksPerMs } from './due.js'

const maxIdLength = 500
const maxGroupLength = 200
const groupMark = '{}'

const randomHex = (runtime: Runtime, bytes: number) => Buffer.from(runtime.randomBytes(bytes)).toString('hex')

/** The id of a plain job contains its rank and its due time, from which its key follows without a status record. */
export function newJobId(runtime: Runtime, tag: string, plainDue: Due | undefined): string {
  if (plainDue === undefined) return `${formatTag(tag)}${randomHex(runtime, 12)}-t`
  const rank = plainDue.rank.toString(16).padStart(2, '0')
  return `${formatTag(tag)}${rank}${randomHex(runtime, 11)}-${plainDue.dueMs}`
}

/**
 * Returns undefined unless the id can be that of a plain job. Jobs that 0.1.0 stored have no due time in it, and the
 * rank is meaningless for those that 0.4.0 stored.
 */
export function parsePlainId(id: string): { readonly due: Due | undefined } | undefined {
  const match = /^\{.*([0-9a-f]{2})[0-9a-f]{22}\}?(?:-(\d+))?$/s.exec(id)
  if (match === null) return undefined
  const rank = Number.parseInt(match[1]!, 16) % ranksPerMs
  return { due: match[2] === undefined ? undefined : { dueMs: Number(match[2]), rank } }
}

export function tagOfNear(near: string): string {
  const tag = tagOfString(near)
  if (tag !== undefined) return tag
  throw new InvalidArgumentError(
    `Expected \`near\` to be a key with a {tag}, such as "{order 7}/state", got ${describe(near)}`,
  )
}

function checkLength(name: string, text: string, maxLength: number): void {
  if (text.length === 0 || text.length > maxLength)
    throw new InvalidArgumentError(`Expected \`${name}\` to have 1 to ${maxLength} characters, got ${text.length}`)
}

/** Throws InvalidArgumentError unless a caller may give a job without a group this id. */
export function checkJobId(id: string, near: string | undefined): void {
  checkLength('id', id, maxIdLength)
  const group = groupOf(storedIdOf(id))
  if (group !== undefined)
    throw new InvalidArgumentError(`The \`id\` ${describe(id)} is that of a job of a group: pass \`group\` too`)
  if (id.startsWith('#{') || (!hasTag(id) && /[{}]/.test(id)))
    throw new InvalidArgumentError(
      `Expected \`id\` to contain braces only as a {tag}, and not to start with "#{", got ${describe(id)}`,
    )
  if (near !== undefined && tagOfNear(near) !== (tagOfString(id) ?? id))
    throw new InvalidArgumentError(
      `The \`id\` determines the shard of a job, so it must contain the tag of \`near\`: use ${describe(formatTag(tagOfNear(near)) + id)}`,
    )
}

export function checkGroup(group: string): void {
  checkLength('group', group, maxGroupLength)
  if (/[{}]/.test(group) || !group.isWellFormed())
    throw new InvalidArgumentError(`Expected \`group\` to be valid Unicode without braces, got ${describe(group)}`)
}

/** Generated ids sort by time, so that the dead letters and results of a group are listed in its order. */
function newIdInGroup(runtime: Runtime, clock: StoreClock): string {
  const { dueMs, rank } = dueNow(clock)
  return (dueMs * ranksPerMs + rank).toString(16).padStart(14, '0') + randomHex(runtime, 9)
}

/** Returns the public id of a job of a group. The given id may be a public one already. */
export function groupedIdOf(
  runtime: Runtime,
  clock: StoreClock,
  group: string,
  id = newIdInGroup(runtime, clock),
): string {
  checkGroup(group)
  const prefix = group + groupMark
  const own = id.startsWith(prefix) ? id.slice(prefix.length) : id
  checkLength('id', own, maxIdLength)
  if (/[{}]/.test(own) || !own.isWellFormed())
    throw new InvalidArgumentError(
      `Expected the \`id\` of a job of a group to be valid Unicode without braces, got ${describe(id)}`,
    )
  return prefix + own
}

/** Returns how the stored ids of a group's jobs begin. */
export const idPrefixOf = (group: string): string => `#${formatTag(group)}`

/** Returns the group of a job, if it has one. */
export function groupOf(storedId: string): string | undefined {
  return storedId.startsWith('#{') && !storedId.endsWith('}') ? tagOfString(storedId) : undefined
}

/** Returns the id as it appears in keys. */
export function storedIdOf(id: string): string {
  if (hasTag(id)) return id
  const [, group, own] = /^([^{}]+)\{\}([^{}]+)$/.exec(id) ?? []
  return group === undefined ? idPrefixOf(id) : idPrefixOf(group) + own
}

export function publicIdOf(storedId: string): string {
  if (!storedId.startsWith('#{')) return storedId
  return storedId.endsWith('}') ? storedId.slice(2, -1) : storedId.slice(2).replace('}', groupMark)
}
