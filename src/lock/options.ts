/** The options of `createLocks` with their defaults and ranges, and the checks of lock names, labels and TTLs. */
import { InvalidArgumentError } from '../base/errors.js'
import { describe } from '../base/options/messages.js'
import { type Runtime, systemRuntime } from '../base/runtime.js'
import { hasEmptyTag } from '../engine/kv/sharding.js'
import { defaultPrefix } from './queue-entries.js'

export interface LocksOptions {
  /** What the keys of all locks begin with. Default `quorate/lock/`. */
  readonly prefix?: string
  readonly session?: {
    /**
     * The lease. A holder that dies or stalls blocks the others for so long; a holder whose event loop is blocked for
     * so long loses the lock: keep it well above the longest synchronous block. From 100 to 3 600 000, default 15 000.
     */
    readonly ttlMs?: number
    /**
     * A lock that was lost, and not given back, stays taken for so much longer than its lease: time for the holder to
     * stop, and for what it has sent to arrive, where nothing checks tokens. Up to 3 600 000, default 0.
     */
    readonly lockDelayMs?: number
    /** @deprecated Leases are renewed three times in their time, whatever this says. */
    readonly renewEveryMs?: number
  }
  /** Shown to others by `inspect`. Default: the process id. */
  readonly label?: string
  /** The clock and timers. Default: the real ones. */
  readonly runtime?: Runtime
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
export function resolveOptions(options: LocksOptions): ResolvedOptions {
  const { prefix = defaultPrefix, session = {}, label = `pid ${process.pid}`, runtime = systemRuntime } = options
  const { ttlMs = defaultTtlMs, lockDelayMs = 0 } = session
  checkTtl(ttlMs)
  if (!(lockDelayMs >= 0 && lockDelayMs <= maxTtlMs))
    throw new InvalidArgumentError(`lockDelayMs must be from 0 to ${maxTtlMs}, not ${lockDelayMs}`)
  const { renewEveryMs = ttlMs / 3 } = session
  if (!(renewEveryMs > 0 && renewEveryMs <= ttlMs / 2))
    throw new InvalidArgumentError(`renewEveryMs must be above 0 and at most half of ttlMs, not ${renewEveryMs}`)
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
    throw new InvalidArgumentError(`ttlMs must be from ${minTtlMs} to ${maxTtlMs}, not ${ttlMs}`)
}
