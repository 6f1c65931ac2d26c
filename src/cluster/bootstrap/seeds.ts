/** Seeds: asking nodes whose addresses are all that is known for the cluster they belong to. */

import { Reader, Writer } from '../../base/codec.js'
import { QuorateError, UnavailableError } from '../../base/errors.js'
import { pause } from '../../base/pacer.js'
import { checkAsker, firstLevel, protocol } from '../../base/protocol.js'
import { isTransient } from '../../base/retry.js'
import type { Runtime } from '../../base/runtime.js'
import type { ClusterMap } from '../../shard/map/cluster-map.js'
import { decodeClusterMap } from '../../shard/map/map-codec.js'
import type { MessengerFace } from '../../transport/rpc/messenger.js'
import type { Address } from '../../transport/transport.js'

/** Gives up on a seed that does not answer in this time and asks the next. */
const describeTimeoutMs = 500
/** A seed that refuses at once must not be asked in a tight loop. */
const describePauseMs = 50

/** What `describe` says of who asks: the latest protocol level that it speaks. */
function question(): Uint8Array {
  return new Writer(2).varint(protocol.latest).finish()
}

/** Throws RefusedError `WRONG_PROTOCOL` when who asks speaks only levels that this release does not any more. */
export function checkQuestion(payload: Uint8Array): void {
  checkAsker(payload.length === 0 ? firstLevel : new Reader(payload).varint())
}

/** The map of a seed's cluster, encoded. Rejects as a request does. */
export function askSeed(messenger: MessengerFace, seed: Address, signal?: AbortSignal): Promise<Uint8Array> {
  return messenger.request(seed, 'describe', question(), { timeoutMs: describeTimeoutMs, signal })
}

/**
 * The map of the cluster that the first seed to answer belongs to. One that refuses is passed over as long as there are
 * others. Rejects with UnavailableError `TIMEOUT` when none answers, and with what the last one said when all of them
 * refuse for good.
 */
export async function describeCluster(
  messenger: MessengerFace,
  seeds: readonly Address[],
  runtime: Runtime,
  timeoutMs: number,
): Promise<ClusterMap> {
  const deadlineMs = runtime.nowMs() + timeoutMs
  let failure: unknown
  /** Seeds in a row that will never answer otherwise. */
  let refusals = 0
  for (let turn = 0; runtime.nowMs() < deadlineMs; turn++) {
    const startMs = runtime.nowMs()
    try {
      return decodeClusterMap(await askSeed(messenger, seeds[turn % seeds.length]!))
    } catch (error) {
      if (!(error instanceof QuorateError)) throw error
      refusals = isTransient(error, { idempotent: false }) ? 0 : refusals + 1
      if (refusals === seeds.length) throw error
      // While a connection that was refused is tried again there is silence: that must not hide why.
      if (failure === undefined || error.code !== 'TIMEOUT') failure = error
      if (runtime.nowMs() - startMs < describePauseMs) await pause(runtime, describePauseMs)
    }
  }
  const last = failure instanceof QuorateError ? `; the last one: ${failure.message}` : ''
  // It may be the way back that is wrong.
  const isSilent = failure instanceof QuorateError && failure.code === 'TIMEOUT'
  const back = isSilent ? ` (answers go to ${messenger.address})` : ''
  throw new UnavailableError(`no seed answered within ${timeoutMs} ms: ${seeds.join(', ')}${last}${back}`, 'TIMEOUT', {
    cause: failure,
  })
}
