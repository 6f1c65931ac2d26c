/** The options of `createLocks` with their defaults and ranges, and the checks of lock names, labels and TTLs. */
import { InvalidArgumentError } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import { type Runtime, systemRuntime } from '../base/runtime.js'
import { hasEmptyTag } from '../protocol/keys/sharding.js'
import { defaultPrefix } from './queue-entries.js'

/** The options of `createLocks`, and the `locks` option of a node or a local store. */
export interface LocksOptions {
  /** The prefix of all lock keys. Default: `quorate/lock/`. */
  readonly prefix?: string
  /** The options of the lease that keeps the locks of this process alive. */
  readonly session?:
    | {
        /**
         * The TTL of the lease, in milliseconds. A holder that dies or stalls blocks the others for this long. A holder
         * whose event loop is blocked for this long loses the lock, so keep it well above your longest synchronous task.
         * From 100 to 3,600,000. Default: 15,000.
         */
        readonly ttlMs?: number | undefined
        /**
         * How much longer than its lease a lock stays taken when it is lost without being released, in milliseconds. Where
         * no fencing token is checked, this gives the holder time to stop and its requests time to arrive. At most
         * 3,600,000. Default: 0.
         */
        readonly lockDelayMs?: number | undefined
      }
    | undefined
  /**
   * Identifies this process in the results of `inspect`. At most 128 bytes. Default: `pid` and the process id, such as
   * `pid 4711`.
   */
  readonly label?: string | undefined
  /** The source of time, timers and randomness, for simulations. Default: the system's. */
  readonly runtime?: Runtime | undefined
}

export interface ResolvedOptions {
  readonly prefix: string
  readonly ttlMs: number
  readonly lockDelayMs: number
  readonly label: string
  readonly runtime: Runtime
}

const defaultTtlMs = 15_000
const minTtlMs = 100
const maxTtlMs = 3_600_000
const maxLabelBytes = 128

/** Fills in the defaults. Throws `InvalidArgumentError` if a value is out of range. */
export function resolveOptions(options: LocksOptions, defaultRuntime: Runtime = systemRuntime): ResolvedOptions {
  const { prefix = defaultPrefix, session = {}, label = `pid ${process.pid}`, runtime = defaultRuntime } = options
  const { ttlMs = defaultTtlMs, lockDelayMs = 0 } = session
  checkTtl(ttlMs)
  if (!(lockDelayMs >= 0 && lockDelayMs <= maxTtlMs))
    throw new InvalidArgumentError(`Expected \`lockDelayMs\` to be from 0 to ${maxTtlMs}, got ${lockDelayMs}`)
  checkLabel(label)
  if (hasEmptyTag(prefix))
    throw new InvalidArgumentError(
      `\`prefix\` must not contain an empty \`{}\`, got ${describe(prefix)}: a lock's keys would land in different shards. Use a {tag} or no braces`,
    )
  return { prefix, ttlMs, lockDelayMs: Math.ceil(lockDelayMs), label, runtime }
}

export function checkName(name: string): void {
  if (typeof name !== 'string' || name.length === 0)
    throw new InvalidArgumentError(`Expected the lock name to be a non-empty string, got ${describe(name)}`)
  if (!name.isWellFormed())
    throw new InvalidArgumentError(`The lock name ${describe(name)} contains a lone surrogate: use well-formed Unicode`)
}

export function checkLabel(label: string): void {
  if (typeof label !== 'string' || Buffer.byteLength(label) > maxLabelBytes)
    throw new InvalidArgumentError(
      `Expected \`label\` to be a string of at most ${maxLabelBytes} bytes, got ${describe(label)}`,
    )
}

export function checkTtl(ttlMs: number): void {
  if (!(ttlMs >= minTtlMs && ttlMs <= maxTtlMs))
    throw new InvalidArgumentError(`Expected \`ttlMs\` to be from ${minTtlMs} to ${maxTtlMs}, got ${ttlMs}`)
}
