/**
 * The manifest of an output in the store. It is a single key, `<prefix>manifest`, which records the generation that is
 * visible and the job that is writing the next one (the lock, see output-lock.ts).
 *
 * Invariant: every write is conditional on the version that was read before, so only one of several writers succeeds.
 */
import { toBytes } from '../../base/bytes.js'
import { ConditionFailedError, OutcomeUnknownError, UnavailableError } from '../../base/errors.js'
import type { KeyLike, KV, ReadOptions } from '../../kv/kv.js'
import { choice, fields, integer, Message, optional, text, trailing } from '../util/schema.js'

const generationPattern = /^[0-9a-f]{32}$/

export const manifestMessage = new Message(
  'output manifest',
  fields({
    format: integer(1, 1),
    /** The generation that readers see. */
    current: optional(
      fields({
        generation: text(32, generationPattern),
        fence: integer(),
        pairs: integer(),
        bytes: integer(),
        job: text(100),
        keys: choice('text', 'bytes'),
        /** Releases up to 0.4.0 stored one key for each pair, and no such field. */
        layout: trailing(choice('blocks')),
      }),
    ),
    /** The output lock, which names the job that is writing the next generation. */
    claim: optional(fields({ generation: text(32, generationPattern), nodeId: text(256), job: text(100) })),
  }),
)
/** The record that names the visible generation of an output in the store, and the lock on the next one. */
export type Manifest = ReturnType<typeof manifestMessage.decode>
/** Describes a committed generation of an output. */
export type Committed = NonNullable<Manifest['current']>

/** A manifest with the version and revision of its key. */
export interface VersionedManifest {
  readonly manifest: Manifest
  /** The version of the manifest's key, or 0 if it was never written. */
  readonly version: number
  readonly revision: number
}

export function manifestKey(prefix: KeyLike): Uint8Array {
  return Buffer.concat([toBytes(prefix), Buffer.from('manifest')])
}

export async function readManifest(
  kv: KV,
  prefix: KeyLike,
  signal?: AbortSignal,
  { timeoutMs, consistency, onPosition }: ReadOptions = {},
): Promise<VersionedManifest> {
  const entry = await kv.get(manifestKey(prefix), { signal, timeoutMs, consistency, onPosition })
  if (entry === undefined)
    return { manifest: { format: 1, current: undefined, claim: undefined }, version: 0, revision: 0 }
  return { manifest: manifestMessage.decode(entry.value), version: entry.version, revision: entry.revision }
}

/**
 * Writes the manifest if it still has the version in `cell`. Returns the new state, or undefined if the version has
 * changed and nothing was written. A lost response is resolved by reading the manifest back: `isOurs` distinguishes the
 * effect of this write from that of others.
 */
export async function writeManifestIf(
  kv: KV,
  prefix: KeyLike,
  expected: VersionedManifest,
  manifest: Manifest,
  isOurs: (latest: VersionedManifest) => boolean,
  signal: AbortSignal | undefined,
): Promise<VersionedManifest | undefined> {
  try {
    const { version, revision } = await kv.put(manifestKey(prefix), manifestMessage.encode(manifest), {
      ifVersion: expected.version,
      ttlMs: Number.POSITIVE_INFINITY,
      signal,
    })
    return { manifest, version, revision }
  } catch (error) {
    if (!(error instanceof ConditionFailedError) && !(error instanceof OutcomeUnknownError)) throw error
    const latest = await readManifest(kv, prefix, signal)
    if (isOurs(latest)) return latest
    if (error instanceof ConditionFailedError || latest.version !== expected.version) return undefined
    // The outcome is unknown and the write is not visible, so it may still be applied. The caller retries with the same
    // condition, so at most one of the writes can succeed.
    throw error
  }
}

/** The error for a reader whose generation is no longer the visible one. */
export function outputReplaced(): UnavailableError {
  return new UnavailableError('A newer output replaced the one that was being read: read it again', 'OUTPUT_REPLACED')
}
