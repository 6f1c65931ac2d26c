/**
 * The state that a task process shares with its watchdog thread: the record or key that the job's functions are working
 * on, and the memory limit. A process that crashes cannot report anything, so it sends copies of this state to its node
 * in advance, and the node reads the last copy.
 *
 * Invariants:
 * 1. Moving to the next record costs a few stores. A copy, which costs a system call, is sent only while there is
 *    credit. A task starts with some credit, and the watchdog grants more (watchdog.ts).
 * 2. A copy with credit left is exact, because the next move would have been sent too. After any other copy, the task
 *    may have moved on.
 */

import { writeSync } from 'node:fs'
import { isBytes } from '../../base/bytes.js'
import type { AnyJob, InputRecord, JobKey } from '../api/job.js'
import { withObservedMapper } from '../api/task-mapper.js'
import { descriptors } from './channel.js'

export const stateBytes = 1024
/** The indexes of the numbers at the start of the state. The characters or bytes of the key follow them. */
export const slots = { moves: 0, credit: 1, kind: 2, length: 3, offset: 4, maxResidentBytes: 5, isTooLarge: 6 } as const
const numberCount = 7
const Kind = { none: 0, record: 1, textKey: 2, byteKey: 3 } as const
/** The key of a reduce changes with every move, so less of it is copied than of a file's path. */
const maxKeyLength = 120

/** Enough for a small input to be exact throughout, and too little to slow down a large one. */
export const usualCredit = 100

export class ProcessState {
  readonly bytes: Uint8Array
  readonly #numbers: Float64Array
  readonly #key: Uint16Array
  #recordKey: Uint8Array | undefined

  constructor(buffer: ArrayBufferLike) {
    this.bytes = new Uint8Array(buffer)
    this.#numbers = new Float64Array(buffer, 0, numberCount)
    this.#key = new Uint16Array(buffer, this.#numbers.byteLength)
  }

  /** Raises the memory limit. It is never lowered, because the memory of an earlier task may not be released yet. */
  allowResident(bytes: number): void {
    this.#numbers[slots.maxResidentBytes] = Math.max(bytes, this.#numbers[slots.maxResidentBytes]!)
  }

  /** Forgets the position, at the start or the end of a task. */
  reset(credit: number): void {
    this.#recordKey = undefined
    this.#numbers[slots.kind] = Kind.none
    this.#numbers[slots.credit] = credit
    this.#send()
  }

  /** Returns a job that records its position before each call of `map` and `reduce`. */
  track(job: AnyJob): AnyJob {
    const moveTo = (record: InputRecord) => this.#moveToRecord(record)
    return {
      ...job,
      ...withObservedMapper(job, moveTo),
      map(record, context) {
        moveTo(record)
        return job.map(record, context)
      },
      reduce: (key, values, context) => {
        this.#recordKey = undefined
        this.#setKey(isBytes(key) ? Kind.byteKey : Kind.textKey, key, maxKeyLength)
        this.#moved()
        return job.reduce(key, values, context)
      },
    }
  }

  #moveToRecord({ keyBytes, offset }: InputRecord): void {
    if (keyBytes !== this.#recordKey) this.#setKey(Kind.record, keyBytes, this.#key.length)
    this.#recordKey = keyBytes
    this.#numbers[slots.offset] = offset
    this.#moved()
  }

  #setKey(kind: number, key: JobKey, maxLength: number): void {
    const target = this.#key
    const length = Math.min(key.length, maxLength)
    if (typeof key === 'string') for (let at = 0; at < length; at++) target[at] = key.charCodeAt(at)
    else for (let at = 0; at < length; at++) target[at] = key[at]!
    this.#numbers[slots.kind] = kind
    this.#numbers[slots.length] = key.length
  }

  #moved(): void {
    const numbers = this.#numbers
    numbers[slots.moves]!++
    if (numbers[slots.credit]! <= 0) return
    numbers[slots.credit]!--
    this.#send()
  }

  /** Sends the exact position, because the process is about to end. */
  sendLast(): void {
    this.#numbers[slots.credit] = 1
    this.#send()
  }

  #send(): void {
    try {
      writeSync(descriptors.positions, this.bytes)
    } catch {
      // The node is gone, so the watchdog is about to end this process.
    }
  }

  get isExact(): boolean {
    return this.#numbers[slots.credit]! > 0
  }

  /** The limit on resident memory, if the watchdog has ended the process for exceeding it. */
  get exceededBytes(): number | undefined {
    return this.#numbers[slots.isTooLarge] ? this.#numbers[slots.maxResidentBytes] : undefined
  }

  /** The position as it appears in an error message. */
  get position(): string | undefined {
    const { [slots.kind]: kind, [slots.length]: length = 0, [slots.offset]: offset } = this.#numbers
    if (kind === Kind.none) return undefined
    const key = this.#key.subarray(0, kind === Kind.record ? length : Math.min(length, maxKeyLength))
    const rest = key.length < length ? '…' : ''
    if (kind === Kind.textKey) return `key ${JSON.stringify(String.fromCharCode(...key) + rest)}`
    if (kind === Kind.byteKey) return `key ${Buffer.from(key).toString('hex')}${rest}`
    return `${Buffer.from(key).toString()}${rest}${offset ? ` (at byte ${offset})` : ''}`
  }
}
