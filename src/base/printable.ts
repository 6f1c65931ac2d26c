/**
 * Makes untrusted text safe to display. Keys, values, names and input may contain characters that control a terminal or
 * forge a log line.
 *
 * Invariant: a character is replaced by its JSON escape, so JSON text keeps its meaning.
 */
import { isUtf8 } from 'node:buffer'
import { fromLatin1, toLatin1 } from './bytes.js'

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

/** Divides Latin-1 text into runs of ASCII, candidates for one UTF-8 sequence, and single bytes. */
const sequences = /[^\x80-\xff]+|[\xc2-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{2}|[\xf0-\xf4][\x80-\xbf]{3}|./g

/** Returns a JSON string in which \xNN stands for a byte that is not UTF-8. */
export function quoteBytes(bytes: Uint8Array): string {
  const escaped = toLatin1(bytes).replace(sequences, (found) => {
    const sequence = fromLatin1(found)
    if (!isUtf8(sequence)) return sequence.toString('hex').replace(/../g, '\\x$&')
    return printable(JSON.stringify(sequence.toString())).slice(1, -1)
  })
  return `"${escaped}"`
}

/** The number of bytes of a key that a message shows. */
const maxShownBytes = 200

/** Formats a key for a message, as the commands take it with `--parts`. A long key is shortened. */
export function printableKey(key: Uint8Array): string {
  return quoteBytes(key.subarray(0, maxShownBytes)) + (key.length > maxShownBytes ? `… (${key.length} bytes)` : '')
}

/** Quotes text if necessary, so that a POSIX shell takes it as one word, and executes nothing in it. */
export function shellWord(text: string): string {
  return /^[\w./:@+-][\w.,/:@+-]*$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`
}
