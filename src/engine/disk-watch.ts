/**
 * DiskWatch knows whether a member can write to its disk, and proves that to other nodes on request.
 *
 * Invariants:
 * 1. A fault is only reported, and ends by itself. It never stops the node, because shared storage can stall all
 *    members at once.
 * 2. An idle member writes a probe now and then. Its disk could otherwise hang unnoticed until it is needed.
 * 3. A request is answered with "yes" only after a synced write that began after the request had arrived.
 * 4. At most one probe is in flight, and one more is queued.
 */
import { inBackground } from '../base/background.js'
import { Reader } from '../base/codec.js'
import { ControlLoop } from '../base/control-loop.js'
import { storageFailure } from '../base/errors.js'
import type { NodeId } from '../base/node-id.js'
import type { ReportNotice } from '../base/notice-fields.js'
import type { Timers } from '../base/timers.js'
import { askNodes, type NodeContext, type Query } from '../transport/rpc/node-context.js'
import type { DataDirectory } from './directory/data-directory.js'
import type { Host } from './host.js'

/** Why a member cannot write: its disk has completed no write for ten seconds, or has no space left at all. */
export type DiskFault = 'stalled' | 'full'

/** @internal */
export interface DiskWatchOptions extends Pick<NodeContext, 'runtime' | 'messenger'> {
  readonly directory: DataDirectory
  readonly host: Host
  readonly timers: Timers
  readonly onNotice: ReportNotice | undefined
}

/** A slow disk, or a flush that waits for a compaction, takes less. */
const stalledAfterMs = 10_000
const idleProbeIntervalMs = 10_000
const checkIntervalMs = 2000
/** A probe deletes this key of the log database, which never exists. */
const probeKey = Uint8Array.of(0x00, 0x21)

/** @internal Asks a member whether it can write. */
export const probeQuery = {
  method: 'probe-disk',
  timeoutMs: 5000,
  decode: (reply) => new Reader(reply).u8() === 1,
} satisfies Query<boolean>

/** @internal Resolves to those of the nodes that complete a write now. */
export async function writableNodes(
  context: Pick<NodeContext, 'messenger' | 'router'>,
  nodes: readonly NodeId[],
): Promise<Set<NodeId>> {
  const outcomes = await askNodes(context, nodes, probeQuery)
  return new Set(outcomes.filter(({ response }) => response).map(({ node }) => node))
}

/** @internal */
export class DiskWatch {
  readonly #options: DiskWatchOptions
  readonly #loop: ControlLoop
  #lastProbe = Promise.resolve(true)
  #isProbeQueued = false
  #logWrites = 0
  #lastWriteMs: number
  #reportedFault: DiskFault | null = null

  constructor(options: DiskWatchOptions) {
    this.#options = options
    this.#lastWriteMs = options.runtime.nowMs()
    this.#loop = new ControlLoop(options.runtime, () => this.#check())
    options.messenger.handle(probeQuery.method, async () =>
      Uint8Array.of(Number(this.fault === null && (await this.#probe()))),
    )
  }

  start(): void {
    this.#loop.start(checkIntervalMs)
  }

  get fault(): DiskFault | null {
    const { host, directory } = this.#options
    if (host.isOutOfSpace) return 'full'
    return directory.stalledForMs >= stalledAfterMs ? 'stalled' : null
  }

  /** Whether there is a fault, or a write so slow that it may be the start of one. */
  get isSuspect(): boolean {
    const { directory, timers } = this.#options
    return this.fault !== null || directory.stalledForMs >= timers.electionTimeoutMs
  }

  #check(): void {
    const { runtime, host, onNotice } = this.#options
    if (host.logWrites !== this.#logWrites) this.#lastWriteMs = runtime.nowMs()
    this.#logWrites = host.logWrites
    if (runtime.nowMs() - this.#lastWriteMs >= idleProbeIntervalMs) inBackground(this.#probe())
    const { fault } = this
    if (fault === this.#reportedFault) return
    this.#reportedFault = fault
    const fields = { code: 'DISK_STALL' } as const
    if (fault === 'full') onNotice?.('error', 'the disk has no space left, so writes wait until some is freed', fields)
    else if (fault) onNotice?.('error', `the disk has completed no write for ${stalledAfterMs / 1000} seconds`, fields)
    else onNotice?.('info', 'the disk completes writes again', fields)
  }

  #probe(): Promise<boolean> {
    if (this.#isProbeQueued) return this.#lastProbe
    this.#isProbeQueued = true
    this.#lastProbe = this.#lastProbe.then(() => {
      this.#isProbeQueued = false
      return this.#write()
    })
    return this.#lastProbe
  }

  /** It never rejects: a failed write is a failure of the node. */
  async #write(): Promise<boolean> {
    const { runtime, directory, host, timers } = this.#options
    if (this.#loop.signal.aborted || host.isOutOfSpace) return false
    const startedMs = runtime.nowMs()
    this.#lastWriteMs = startedMs
    try {
      const batch = directory.log.batch()
      batch.del(probeKey)
      await batch.write({ sync: true })
    } catch (error) {
      if (!this.#loop.signal.aborted) directory.onFailure(storageFailure('The data directory', error))
      this.close()
      return false
    }
    // A write of the log or the state may hang although this one did not.
    return directory.stalledForMs < runtime.nowMs() - startedMs + timers.electionTimeoutMs
  }

  close(): void {
    this.#loop.close()
  }
}
