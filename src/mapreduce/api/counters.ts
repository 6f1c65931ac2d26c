/** The counter names that the runner reserves for itself. */

/** Counts the records that `skipBadRecords` skipped. */
export const skippedCounter = 'skipped records'

/** A counter whose name starts with this character is not a sum: the rest of its name is a warning from a task. */
export const warningPrefix = '\u0000'
