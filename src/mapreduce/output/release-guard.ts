/**
 * The release guard keeps a node or a client of 0.4.0 from reading the blocks of an output as if they were records.
 *
 * That release cannot decode the manifest of such an output, so `openOutput` and `toKv` refuse it. Its `fromKv`, however,
 * takes the manifest for a key of the application. It then refuses the input only if the first key with the prefix
 * belongs to another output, so the guard has the form of an output that is locked forever.
 *
 * Invariant: the guard sorts before all other keys of the output, and is written before the first blocks are committed.
 */
import { toBytes } from '../../base/bytes.js'
import type { KeyLike } from '../../kv/kv.js'
import { manifestMessage } from './manifest.js'

export const guardPrefix = 'blocks/'

const generation = '0'.repeat(32)
/** 0.4.0 quotes the name of the job in its error. */
const claim = { generation, nodeId: '', job: '(upgrade quorate: this output has a later format)' }

/** Returns the entries of the guard at an output's prefix. */
export function guardOf(prefix: KeyLike): { key: Uint8Array; value: Uint8Array }[] {
  const keyOf = (name: string) => Buffer.concat([toBytes(prefix), Buffer.from(guardPrefix + name)])
  return [
    { key: keyOf(`data/${generation}/`), value: new Uint8Array(0) },
    { key: keyOf('manifest'), value: manifestMessage.encode({ format: 1, current: undefined, claim }) },
  ]
}
