/** Which warnings of a job are kept: a few of each kind, so that what is wrong with every file hides nothing else. */

const maxWarnings = 100
const maxOfKind = 10

/** What is said behind the excerpt of a record (places.ts). */
const kindOf = (warning: string): string => warning.slice(warning.lastIndexOf('": ') + 1)

/** Returns whether it was added. */
export function addWarning(warnings: string[], warning: string): boolean {
  if (warnings.length >= maxWarnings || warnings.includes(warning)) return false
  const kind = kindOf(warning)
  if (warnings.filter((each) => each.endsWith(kind)).length >= maxOfKind) return false
  warnings.push(warning)
  return true
}
