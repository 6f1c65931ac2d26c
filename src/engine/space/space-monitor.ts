/**
 * SpaceMonitor follows the free space of this node's volume, and decides whether it is low or full. This file also
 * describes those states.
 *
 * Invariants:
 * 1. The state worsens at once. It improves only after the free space has stayed well above the threshold for a while,
 *    because flushes and compactions make it fluctuate.
 * 2. The volume is measured more often as it approaches the reserve, so that no writer gets far between two
 *    measurements.
 */
import { inBackground } from '../../base/background.js'
import { ControlLoop } from '../../base/control-loop.js'
import type { Runtime } from '../../base/runtime.js'
import { defaultReserve, type Volume } from './volume.js'

/** The disk space that is kept free for deletes, locks and compactions. The smaller of the two limits applies. */
export interface DiskReserve {
  /** The reserve as a fraction of the volume's size: more than none, and no more than half. Default: 0.3. */
  readonly fraction?: number | undefined
  /** The largest reserve, in bytes, at least 1. Default: 256 MiB. */
  readonly maxBytes?: number | undefined
}

/** What a node, or a majority of a group, can still store. */
export interface Headroom {
  /** The free bytes above the reserve. It is 0 exactly if the state is `full`. */
  readonly bytes: number
  /** The free bytes, including those of the reserve. */
  readonly freeBytes: number
  /** Whether half of the reserve is used up too. */
  readonly isCritical: boolean
}

export const unlimited: Headroom = {
  bytes: Number.POSITIVE_INFINITY,
  freeBytes: Number.POSITIVE_INFINITY,
  isCritical: false,
}

export interface SpaceMonitorOptions {
  readonly runtime: Runtime
  readonly volume: Volume
  readonly diskReserve: boolean | DiskReserve | undefined
  readonly onChange: (status: DiskSpaceStatus) => void
  /** Called after each periodic measurement. */
  readonly onMeasured?: () => void
}

const severity = { ok: 0, low: 1, full: 2 } as const
/** A state ends when the free space has exceeded its threshold by this fraction of the reserve for `recoveryMs`. */
const recoveryMargin = 0.25
const recoveryMs = 1000
/** No writer is expected to fill a volume faster than this. */
const maxBytesPerMs = 500_000
const minIntervalMs = 25
const maxIntervalMs = 1000
const fullIntervalMs = 100

export class SpaceMonitor {
  readonly #options: SpaceMonitorOptions
  readonly #loop: ControlLoop
  #state: DiskSpaceStatus['state'] = 'ok'
  #recoveringSinceMs: number | null = null

  constructor(options: SpaceMonitorOptions) {
    this.#options = options
    const { runtime, volume, diskReserve } = options
    const { fraction = defaultReserve.fraction, maxBytes = defaultReserve.maxBytes } =
      typeof diskReserve === 'object' ? diskReserve : {}
    volume.reserve = diskReserve !== false && { fraction, maxBytes }
    this.#loop = new ControlLoop(runtime, () => inBackground(this.#measure()))
    this.#loop.wakeWithin(0)
  }

  get status(): DiskSpaceStatus {
    const { reserveBytes } = this.#options.volume
    const resumeBytes = Math.ceil(reserveBytes * (1 + recoveryMargin))
    return { state: this.#state, reserveBytes, warningBytes: this.#warningBytes, resumeBytes }
  }

  /** Updates the state from the volume's latest figures, and returns the headroom. It makes no system call. */
  headroom(): Headroom {
    const { usableBytes: freeBytes, reserveBytes } = this.#options.volume
    if (reserveBytes === 0) return unlimited
    this.#update(freeBytes, reserveBytes)
    return {
      bytes: this.#state === 'full' ? 0 : freeBytes - reserveBytes,
      freeBytes,
      isCritical: freeBytes < reserveBytes / 2,
    }
  }

  /** On a small volume, a multiple of the reserve would warn about an empty store. */
  get #warningBytes(): number {
    const { reserveBytes, totalBytes } = this.#options.volume
    return Math.floor(Math.min(4 * reserveBytes, reserveBytes + totalBytes / 5))
  }

  #update(freeBytes: number, reserveBytes: number): void {
    const stateAt = (bytes: number) => (bytes <= reserveBytes ? 'full' : bytes < this.#warningBytes ? 'low' : 'ok')
    const current = stateAt(freeBytes)
    const recovered = stateAt(freeBytes - recoveryMargin * reserveBytes)
    if (severity[current] > severity[this.#state]) this.#enter(current)
    else if (severity[recovered] >= severity[this.#state]) this.#recoveringSinceMs = null
    else {
      const nowMs = this.#options.runtime.nowMs()
      this.#recoveringSinceMs ??= nowMs
      if (nowMs - this.#recoveringSinceMs >= recoveryMs) this.#enter(recovered)
    }
  }

  #enter(state: DiskSpaceStatus['state']): void {
    this.#state = state
    this.#recoveringSinceMs = null
    this.#options.onChange(this.status)
  }

  async #measure(): Promise<void> {
    await this.#options.volume.refresh()
    if (this.#loop.signal.aborted) return
    const { bytes } = this.headroom()
    const intervalMs = Math.min(Math.max(bytes / maxBytesPerMs, minIntervalMs), maxIntervalMs)
    this.#loop.wakeWithin(bytes === 0 ? fullIntervalMs : intervalMs)
    this.#options.onMeasured?.()
  }

  close(): void {
    this.#loop.close()
  }
}

/** The space on the volume of a data directory. */
export interface DiskSpaceStatus {
  /**
   * `low` is an early warning. `full` means that the free space has fallen below the reserve, and not recovered yet.
   */
  readonly state: 'ok' | 'low' | 'full'
  /** The free bytes that are kept in reserve; 0 with `diskReserve: false`. */
  readonly reserveBytes: number
  /** The free bytes below which the state is `low`. */
  readonly warningBytes: number
  /** The free bytes at which the state `full` ends. */
  readonly resumeBytes: number
}

/** Describes a state for a log or a status. It names only thresholds, so the text is stable while the state lasts. */
export function describeSpace({ state, reserveBytes, warningBytes, resumeBytes }: DiskSpaceStatus): string {
  if (state === 'ok') return 'the disk has enough free space again'
  return state === 'low'
    ? `disk space is low: it has fallen below ${mebibytes(warningBytes)}, of which ${mebibytes(reserveBytes)} are reserved; delete data or enlarge the volume`
    : `disk space has fallen below the reserve of ${mebibytes(reserveBytes)}, or a quota is used up; delete data or enlarge the volume until more than ${mebibytes(resumeBytes)} are free`
}

const mebibytes = (bytes: number): string => `${Math.ceil(bytes / 2 ** 20)} MiB`

export const spaceNoticeCodes = { ok: 'DISK_SPACE_OK', low: 'DISK_SPACE_LOW', full: 'DISK_SPACE_FULL' } as const
