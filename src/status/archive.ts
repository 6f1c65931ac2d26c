/** Describes the state of continuous backup. The findings name no age, so all members report the same text. */
import type { ArchiveStatus } from '../base/archive-types.js'
import { formatDateMs } from '../base/runtime.js'

/** Even an idle store has two points in this time. */
const maxAgeMs = 120_000
const gapWarningMs = 86_400_000

export function archiveProblems(archive: ArchiveStatus | undefined): string[] {
  if (archive === undefined || archive.ageMs <= maxAgeMs) return []
  const { to, lastPointAtMs, isCopyingBase, error } = archive
  const since = lastPointAtMs === null ? 'yet' : `since ${formatDateMs(lastPointAtMs)}`
  const reason = error ?? (isCopyingBase ? 'a base copy is in progress' : 'the archiver is behind, or a clock is wrong')
  return [`the archive ${to} has no restore point ${since}: ${reason}`]
}

export function archiveWarnings(archive: ArchiveStatus | undefined): string[] {
  if (archive === undefined || archive.ageMs > maxAgeMs) return []
  const { to, error, lastGap, lastPointAtMs } = archive
  const warnings = error === null ? [] : [`archiving to ${to} fails: ${error}`]
  if (lastGap === null || (lastGap.toMs !== null && Math.abs(lastPointAtMs! - lastGap.toMs) > gapWarningMs))
    return warnings
  const end = lastGap.toMs === null ? 'a new base copy is complete' : formatDateMs(lastGap.toMs)
  return [...warnings, `the archive has a gap from ${formatDateMs(lastGap.fromMs)} until ${end}`]
}

/** Describes the members that could not continue the archive as it is. */
export function standbyWarnings(
  members: readonly { readonly id: string; readonly archive?: ArchiveStatus }[],
): string[] {
  if (members.every(({ archive }) => archive === undefined)) return []
  return members.flatMap(({ id, archive }) => {
    if (archive === undefined) return [`${id} lacks the option archive, so it cannot take over the archiving`]
    return archive.differingOptions.map((name) => `${id} has another archive.${name} than the archive in use`)
  })
}

/** Returns the report of the member that knows the latest point. */
export function mergeArchives(reports: readonly ArchiveStatus[]): ArchiveStatus | undefined {
  const [latest] = reports.toSorted((a, b) => (b.lastPointAtMs ?? 0) - (a.lastPointAtMs ?? 0) || b.ageMs - a.ageMs)
  return latest
}

export function describeArchive({ to, isEncrypted, archiver, lastPointAtMs, ageMs }: ArchiveStatus): string {
  const point =
    lastPointAtMs === null
      ? 'no restore point yet'
      : `last restore point ${formatDateMs(lastPointAtMs)}, ${Math.round(ageMs / 1000)} s ago`
  return `archive ${to} (${isEncrypted ? '' : 'not '}encrypted${archiver ? `, written by ${archiver}` : ''}): ${point}`
}
