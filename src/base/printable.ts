/**
 * Makes untrusted text safe to display. Keys, values, names and input may contain characters that control a terminal or
 * forge a log line.
 *
 * Invariant: a character is replaced by its JSON escape, so JSON text keeps its meaning.
 */
import { isUtf8 } from 'node:buffer'

/** C0 and C1 controls, DEL, the Unicode line separators, and the characters that change the direction of text. */
const unsafe = /[\p{Cc}\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]/gu

const escaped = (character: string) => `\\u${character.charCodeAt(0).toString(16).padStart(4, '0')}`

export const isPrintable = (text: string): boolean => text.search(unsafe) < 0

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

/** The number of characters of a key that a message shows. */
const maxShownLength = 200

/** Formats a key for a message: quoted if it is UTF-8, and otherwise in hexadecimal. A long key is shortened. */
export function printableKey(key: Uint8Array): string {
  const isText = isUtf8(key)
  const text = Buffer.from(key).toString(isText ? 'utf8' : 'hex')
  const shown = text.slice(0, maxShownLength)
  const rest = shown === text ? '' : `… (${key.length} bytes)`
  return (isText ? printable(JSON.stringify(shown)) : `0x${shown}`) + rest
}

/** Quotes text if necessary, so that a POSIX shell takes it as one word, and executes nothing in it. */
export function shellWord(text: string): string {
  return /^[\w./:@+-][\w.,/:@+-]*$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`
}
