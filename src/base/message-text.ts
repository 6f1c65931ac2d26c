/**
 * Reads the options that a finished message names, and adds text to the end of one.
 *
 * Invariants:
 * 1. A message names an option in backticks, and shows the user's data in double quotes.
 * 2. The text of a finished message is never altered.
 */

/** An option that an error concerns. */
export interface NamedOption {
  /** The name or path of the option, such as `headerLine` or `tls.cert`. */
  readonly name: string
  /** The value that the message gives or advises for the option, as a JavaScript literal, such as `'utf-16'`. */
  readonly value?: string
}

/** Matches a string in double quotes, which is how a message shows the user's data, or else text in backticks. */
const quotedOrNamed = /"(?:[^"\\]|\\.)*"|`(?:([\w.]+)(?:: ([^`]+))?|[^`]*)`/g

/**
 * Lists the options that a message names, as `name` or as `name: value`. The text is their only record, because it is
 * all that the wire formats, the stored failures of jobs, warnings and the log have in common.
 */
export function optionsNamedIn(message: string): NamedOption[] {
  return [...message.matchAll(quotedOrNamed)].flatMap(([, name, value]) =>
    name === undefined ? [] : value === undefined ? { name } : { name, value },
  )
}

/** Adds text to the end of an error's message, for a caller that knows more than the code that has thrown it. */
export function appendToMessage(error: Error, text: string): void {
  const { message, stack } = error
  error.message = message + text
  // An uncaught error is printed by its stack, which starts with a copy of the message.
  if (typeof stack === 'string') error.stack = stack.replace(message, () => error.message)
}

/** Continues a message, which may or may not end with a period, with another sentence. */
export function withSentence(message: string, sentence: string): string {
  return `${message}${message.endsWith('.') ? '' : '.'} ${sentence}`
}
