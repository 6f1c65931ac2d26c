/**
 * The manifest of an output in the store. It is a single key, `<prefix>manifest`, which records the generation that is
 * visible and the job that is writing the next one (the claim, see output-claim.ts).
 *
 * Invariant: every write is conditional on the version that was read before, so only one of several writers succeeds.
 */
import { toBytes } from '../../base/bytes.js'
import { ConditionFailedError, OutcomeUnknownError, UnavailableError } from '../../base/errors.js'
import type { KeyLike, KV } from '../../engine/kv/kv.js'
import { choice, fields, integer, Message, optional, text } from '../util/schema.js'

const generationPattern = /^[0-9a-f]{32}$/

const manifestMessage = new Message(
  'output manifest',
  fields({
    format: integer(1, 1),
    /** What readers see. */
    current: optional(
      fields({
        generation: text(32, generationPattern),
        fence: integer(),
        pairs: integer(),
        bytes: integer(),
        job: text(100),
        keys: choice('text', 'bytes'),
      }),
    ),
    /** The job that is making the next. */
    claim: optional(fields({ generation: text(32, generationPattern), nodeId: text(256), job: text(100) })),
  }),
)
export type Manifest = ReturnType<typeof manifestMessage.decode>
export type Committed = NonNullable<Manifest['current']>

export interface ManifestCell {
  readonly manifest: Manifest
  /** 0: never written. */
  readonly version: number
  readonly revision: number
}

export function manifestKey(prefix: KeyLike): Uint8Array {
  return Buffer.concat([toBytes(prefix), Buffer.from('manifest')])
}

export async function readManifest(kv: KV, prefix: KeyLike, signal?: AbortSignal): Promise<ManifestCell> {
  const entry = await kv.get(manifestKey(prefix), { signal })
  if (entry === undefined)
    return { manifest: { format: 1, current: undefined, claim: undefined }, version: 0, revision: 0 }
  return { manifest: manifestMessage.decode(entry.value), version: entry.version, revision: entry.revision }
}

/**
 * Writes the manifest if it is still at the version read before. True: written. False: it is not, and not written.
 * Settles a lost answer by reading: `isOurs` tells this write's effect from others'.
 */
export async function writeIf(
  kv: KV,
  prefix: KeyLike,
  cell: ManifestCell,
  manifest: Manifest,
  isOurs: (now: ManifestCell) => boolean,
  signal: AbortSignal | undefined,
): Promise<ManifestCell | undefined> {
  try {
    const { version, revision } = await kv.put(manifestKey(prefix), manifestMessage.encode(manifest), {
      ifVersion: cell.version,
      signal,
    })
    return { manifest, version, revision }
  } catch (error) {
    if (!(error instanceof ConditionFailedError) && !(error instanceof OutcomeUnknownError)) throw error
    const now = await readManifest(kv, prefix, signal)
    if (isOurs(now)) return now
    if (error instanceof ConditionFailedError || now.version !== cell.version) return undefined
    // Unknown, and not yet visible: it may still come. The caller tries again with the same condition, of which only
    // one can succeed.
    throw error
  }
}

/** The error for a reader whose generation is no longer the visible one. */
export function outputReplaced(): UnavailableError {
  return new UnavailableError('A newer output replaced the one that was being read: read it again', 'OUTPUT_REPLACED')
}
