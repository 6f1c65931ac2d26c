/**
 * Handles the value of a limit or a timeout that cannot work, but that an earlier release accepted. A program that
 * never reached the limit was correct, so the value is replaced instead of refused.
 *
 * Invariant: a value is never replaced without a warning.
 */

export const unusableValueCode = 'QUORATE_OPTION'

/** Warns, and returns the replacement. `problem` completes a sentence whose subject is the value. */
export function replaceUnusable(name: string, value: number, replacement: number, problem: string): number {
  process.emitWarning(
    `quorate: \`${name}: ${value}\` ${problem}, so ${replacement} is used: change or omit the option`,
    {
      code: unusableValueCode,
    },
  )
  return replacement
}
