/**
 * Converts what a task has thrown to plain data, which can be sent between processes and nodes.
 *
 * Invariants:
 * 1. The conversion never throws, whatever was thrown: getters may throw, and causes may form a cycle.
 * 2. The message includes the causes, because events and the command line show only that.
 */
import { inspect, isDeepStrictEqual } from 'node:util'
import { isError, messageOf, QuorateError } from '../../base/errors.js'
import { withSentence } from '../../base/message-text.js'
import { type CauseRecord, causeLimits } from '../api/errors.js'
import { CorruptRunError } from '../shuffle/run-reader.js'
import { describeDiskFull } from '../util/disk-full.js'
import { TaskFailure } from './task.js'

export interface Failure {
  readonly code: string
  readonly message: string
  readonly stack?: string | undefined
  readonly at?: string | undefined
  readonly causes?: readonly CauseRecord[] | undefined
  /** The id of the map whose output was corrupt. */
  readonly corruptMap?: number | undefined
}

/** The message of an error is cut to this length, which leaves room for its causes in a report. */
const maxMessageLength = 5000

/** Converts a thrown value to a Failure. For a full disk, the message names `directory`. */
export function toFailure(thrown: unknown, directory?: string): Failure {
  try {
    if (thrown instanceof TaskFailure) {
      const failure = toFailure(thrown.cause, directory)
      return { ...failure, message: withGuesses(failure.message, thrown.guesses), at: thrown.at }
    }
    const error = directory === undefined ? thrown : describeDiskFull(thrown, directory, 'the temporary directory')
    if (error instanceof CorruptRunError) return { code: error.code, message: error.message, corruptMap: error.map }
    if (!isError(error)) return { code: 'USER_ERROR', message: messageOf(error), causes: [recordOf(error, -1, false)] }
    const causes = causesOf(error)
    const message = error instanceof QuorateError ? error.message : titleOf(error.name, messageOf(error))
    return {
      code: textOf(error, 'code') ?? 'USER_ERROR',
      message: withCauses(message.slice(0, maxMessageLength), causes),
      stack: textOf(error, 'stack'),
      causes: causes.length === 0 ? undefined : causes,
    }
  } catch {
    return { code: 'USER_ERROR', message: messageOf(thrown) }
  }
}

/** A wrong guess about a file is a common cause of errors, also of those that `map` throws. */
export function withGuesses(message: string, guesses: string | undefined): string {
  return guesses === undefined ? message : withSentence(message, `The file was ${guesses}`)
}

function titleOf(name: string | undefined, message: string): string {
  return name === undefined || message === '' ? (name ?? message) : `${name}: ${message}`
}

/** Appends the causes that the message does not quote already. */
function withCauses(message: string, causes: readonly CauseRecord[]): string {
  const titles = causes
    .filter((cause) => !message.includes(cause.message))
    .map((each) => titleOf(each.name, each.message))
  return titles.length === 0 ? message : `${message} (caused by ${[...new Set(titles)].join('; ')})`
}

/** Lists the causes breadth first, so that the nearest ones are kept if there are too many. */
function causesOf(root: Error): CauseRecord[] {
  const records: CauseRecord[] = []
  const found: unknown[] = [root]
  const add = (value: unknown, parent: number, isMember: boolean): void => {
    if (value === undefined || found.includes(value) || records.length === causeLimits.count) return
    found.push(value)
    records.push(recordOf(value, parent, isMember))
  }
  for (const [index, error] of found.entries()) {
    if (!isError(error)) continue
    add(fieldOf(error, 'cause'), index - 1, false)
    const members = fieldOf(error, 'errors')
    if (Array.isArray(members)) for (const member of members.slice(0, causeLimits.count)) add(member, index - 1, true)
  }
  return records
}

function recordOf(value: unknown, parent: number, isMember: boolean): CauseRecord {
  const { textLength, stackLength } = causeLimits
  const isText = isError(value) || typeof value === 'string'
  const message = (isText ? messageOf(value) : inspect(value, { breakLength: Infinity })).slice(0, textLength)
  if (!isError(value)) return { parent, isMember, message, json: jsonOf(value) }
  return {
    parent,
    isMember,
    message,
    name: textOf(value, 'name')?.slice(0, textLength) ?? 'Error',
    code: textOf(value, 'code')?.slice(0, textLength),
    stack: textOf(value, 'stack')?.slice(0, stackLength),
  }
}

/** The JSON of a value, if it is short and represents the value exactly. */
function jsonOf(value: unknown): string | undefined {
  try {
    const json = JSON.stringify(value)
    return json.length <= causeLimits.textLength && isDeepStrictEqual(JSON.parse(json), value) ? json : undefined
  } catch {
    return undefined
  }
}

function fieldOf(error: Error, name: string): unknown {
  try {
    return Reflect.get(error, name)
  } catch {
    return undefined
  }
}

function textOf(error: Error, name: string): string | undefined {
  const value = fieldOf(error, name)
  return typeof value === 'string' ? value : undefined
}
