/**
 * Limits the warnings of a job to a few of each kind, so that a problem that affects every file does not hide other
 * warnings.
 */

const maxWarnings = 100
const maxPerKind = 10

/** The kind of a warning is the text after the record's excerpt (formats/record-position.ts). */
const kindOf = (warning: string): string => warning.slice(warning.lastIndexOf('": ') + 1)

/** Adds a warning unless it is a duplicate or a limit is reached. Returns whether it was added. */
export function addWarning(warnings: string[], warning: string): boolean {
  if (warnings.length >= maxWarnings || warnings.includes(warning)) return false
  const kind = kindOf(warning)
  if (warnings.filter((each) => each.endsWith(kind)).length >= maxPerKind) return false
  warnings.push(warning)
  return true
}
