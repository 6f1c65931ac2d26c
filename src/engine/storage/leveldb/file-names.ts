/** The names of the files in a LevelDB's directory, and the errors about them. */

const fileName = (number: number, extension: string) => `${String(number).padStart(6, '0')}.${extension}`

export const tableName = (number: number): string => fileName(number, 'ldb')

export const logName = (number: number): string => fileName(number, 'log')

/** Returns the numbers of the log files among these names, from `firstLog` on, in ascending order. */
export function logsAmong(names: readonly string[], firstLog: number): number[] {
  const logs = names.filter((name) => /^\d+\.log$/.test(name)).map((name) => Number.parseInt(name, 10))
  return logs.filter((log) => log >= firstLog).sort((one, other) => one - other)
}

export const isMissing = (error: unknown): boolean => (error as NodeJS.ErrnoException).code === 'ENOENT'

export function ignoreMissing(error: unknown): undefined {
  if (!isMissing(error)) throw error
}

/**
 * Whether a batch failed for lack of space before any of it was written (native/patches/09-full-disk-records.patch). It
 * may be repeated.
 */
export const isUnwritten = (error: unknown): boolean => /\.log: nothing was written: [^/]*$/.test(String(error))
