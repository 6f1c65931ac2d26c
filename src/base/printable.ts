/**
 * Makes untrusted text safe to display. Keys, values, names and input may contain characters that control a terminal or
 * forge a log line.
 *
 * Invariant: a character is replaced by its JSON escape, so JSON text keeps its meaning.
 */

/** C0 and C1 controls, DEL, the Unicode line separators, and the characters that change the direction of text. */
const unsafe = /[\p{Cc}\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]/gu

const escaped = (character: string) => `\\u${character.charCodeAt(0).toString(16).padStart(4, '0')}`

/** Escapes every unsafe character, including tabs and line feeds. */
export function printable(text: string): string {
  return text.replace(unsafe, escaped)
}

/** Escapes every unsafe character except tabs and line feeds. */
export function printableLines(text: string): string {
  return text.replace(unsafe, (character) =>
    character === '\n' || character === '\t' ? character : escaped(character),
  )
}

/** Formats a message for a log or a terminal: joins its lines with spaces, and escapes every unsafe character. */
export function oneLine(text: string): string {
  const lines = text.split('\n').map((line) => line.trim())
  return printable(lines.filter((line) => line !== '').join(' '))
}
