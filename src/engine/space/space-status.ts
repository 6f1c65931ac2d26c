/** The state of a volume's free space, and its description. space-monitor.ts determines the state. */

/** The space on the volume of a data directory. */
export interface DiskSpaceStatus {
  /** `low` is an early warning. `full` means that the free space has fallen below the reserve, and not recovered yet. */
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
