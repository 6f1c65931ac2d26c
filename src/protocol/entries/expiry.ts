/**
 * The expiry of a key, as a write requests it and as the state stores it.
 *
 * Format (docs/internals/log-entries.md): bytes lease id. An empty id means a TTL, which follows as a varint of
 * milliseconds. A put may have a rule instead, whose code is a length that no lease id has.
 */
import type { Reader, Writer } from '../../base/codec.js'
import { CorruptionError } from '../../base/errors.js'

/** The maximum number of keys that one lease has in one shard. They are all deleted in one step. */
export const maxLeaseKeys = 10_000

/**
 * The expiry that a write requests: a TTL in milliseconds, counted from the write's log time; a lease id; or undefined
 * for no expiry.
 */
export type WantedLifetime = number | Uint8Array | undefined

/**
 * The expiry that the state stores: the log time at which the key expires; the id of its lease as a string; or
 * undefined for no expiry.
 */
export type StoredExpiry = number | string | undefined

/**
 * What a put does about the expiry that its key has: `keep` leaves the expiry of an existing key as it is, and `refuse`
 * rejects the command if the key expires. A put without a rule replaces the expiry.
 */
export type ExpiryRule = 'keep' | 'refuse'

/** The protocol version from which a put may have a rule. */
export const expiryRuleVersion = 6

/** What a put requests for the expiry of its key. */
export interface PutExpiry {
  /** With the rule `keep`, it applies only if the put creates the key. With `refuse`, it is undefined. */
  readonly lifetime: WantedLifetime
  readonly expiryRule?: ExpiryRule | undefined
}

const RuleCode = { refuse: 1, keep: 2, keepWithLifetime: 3 } as const
const refusing: PutExpiry = { lifetime: undefined, expiryRule: 'refuse' }
const keeping: PutExpiry = { lifetime: undefined, expiryRule: 'keep' }
export const noExpiry: PutExpiry = { lifetime: undefined, expiryRule: undefined }

export const leaseIdBytes = 16
/** Ten years. */
export const maxTtlMs = 3650 * 86_400_000

export function writeExpiry(writer: Writer, expiry: number | Uint8Array): void {
  if (typeof expiry === 'number') writer.varint(0).varint(expiry)
  else writer.bytes(expiry)
}

/** Decodes a requested expiry. Throws CorruptionError `MALFORMED` if the TTL or the lease id is invalid. */
export function readExpiry(reader: Reader): number | Uint8Array {
  return readLifetime(reader, reader.varint())
}

function readLifetime(reader: Reader, idBytes: number): number | Uint8Array {
  if (idBytes === 0) return checkTtl(reader.varint())
  if (idBytes !== leaseIdBytes)
    throw new CorruptionError(`A lease id has ${idBytes} bytes, expected ${leaseIdBytes}`, 'MALFORMED')
  return reader.raw(leaseIdBytes)
}

/** Whether `writePutExpiry` writes anything. */
export function hasPutExpiry({ lifetime, expiryRule }: PutExpiry): boolean {
  return lifetime !== undefined || expiryRule !== undefined
}

export function writePutExpiry(writer: Writer, { lifetime, expiryRule }: PutExpiry): void {
  if (expiryRule !== undefined) writer.varint(lifetime === undefined ? RuleCode[expiryRule] : RuleCode.keepWithLifetime)
  if (lifetime !== undefined) writeExpiry(writer, lifetime)
}

/** Like `readExpiry`, but also accepts a rule. */
export function readPutExpiry(reader: Reader): PutExpiry {
  const code = reader.varint()
  if (code === RuleCode.refuse) return refusing
  if (code === RuleCode.keep) return keeping
  if (code === RuleCode.keepWithLifetime) return { lifetime: readExpiry(reader), expiryRule: 'keep' }
  return { lifetime: readLifetime(reader, code), expiryRule: undefined }
}

export function checkTtl(ttlMs: number): number {
  if (ttlMs < 1 || ttlMs > maxTtlMs)
    throw new CorruptionError(`A time to live of ${ttlMs} ms is outside the range from 1 to ${maxTtlMs}`, 'MALFORMED')
  return ttlMs
}

/** The actions of a lease command. `grant` is followed by the lease's TTL. */
export const LeaseAction = { renew: 0, revoke: 1, grant: 2 } as const
export type LeaseAction = (typeof LeaseAction)[keyof typeof LeaseAction]
