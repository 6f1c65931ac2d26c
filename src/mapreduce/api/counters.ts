/** Counter names that the runner itself uses, next to the counters of a job. */

/** Counts the records that `skipBadRecords` skipped. */
export const skippedCounter = 'skipped records'

/** A counter whose name starts with this character carries a warning from a task. */
export const warningMark = '\u0000'
