/** Reads the options and flags, with their stated ranges and choices, from the pages of `docs/reference`. */
import { readFileSync } from 'node:fs'

export interface Row {
  readonly name: string
  /** The type of an option, or the variable of a flag. It is empty if the table has no such column. */
  readonly type: string
  readonly description: string
  readonly isRequired?: boolean
}

/** Returns the rows of each section by its title, without backticks. A link to another section yields that row. */
export function readSections(page: string): Map<string, Row[]> {
  const text = readFileSync(new URL(`../../../../docs/reference/${page}`, import.meta.url), 'utf8')
  const sections = new Map<string, Row[]>()
  for (const section of text.split(/^##+ /m).slice(1)) {
    const rows: Row[] = []
    for (const [line, name, type = '', description] of section.matchAll(
      /^\| `([\w-]+)[^|]*\|(?: `(.+?)` \|)? (.*) \|$/gm,
    ))
      rows.push({ name: name!, type, description: description!, isRequired: line.includes('` (required) |') })
    for (const [, names, title] of section.replaceAll('`', '').matchAll(/^- (.+): see \[(.+)\]/gm))
      for (const name of names!.split(', '))
        rows.push(sections.get(title!)?.find((row) => row.name === name) ?? { name, type: '', description: '' })
    if (rows.length !== (section.match(/^\| `|(?<=^- [^:\n]*)`[,:]/gm) ?? []).length)
      throw new Error(`A row of ${page} was not understood: ${section}`)
    sections.set(section.split('\n')[0]!.replaceAll('`', ''), rows)
  }
  return sections
}

/** Finds the minimum and maximum that a description or an error message states. */
export function rangeOf(description: string): { min: number | undefined; max: number | undefined } {
  const text = description
    .replace(/(?<=\d)(?:,(?=\d)| ms)/g, '')
    .replace(/(\d+) MiB/g, (_, count) => `${count * 2 ** 20}`)
    .replace('2^31-1', `${2 ** 31 - 1}`)
    .replace('one hour', '3600000')
    .replace('ten years', `${3650 * 86_400_000}`)
  const find = (pattern: RegExp) => pattern.exec(text)?.map(Number)[0]
  return {
    min: find(/-?\d+(?= to \d)|(?<=(?<!but )at least |starting at )\d+\b(?! less)/i),
    max: find(/(?<=\d to |at most )\d+/i),
  }
}

/** Returns all values of a type that is boolean or a union of strings. */
export function choicesOf(type: string): unknown[] {
  if (type === 'boolean') return [true, false]
  if (/^\(.*\)\[\]$/.test(type)) return choicesOf(type.slice(1, -3)).map((choice) => [choice])
  return [...type.matchAll(/(?<!\[)(['"])(.*?)\1(?= |$)/g)].map((match) => match[2]!.replace('\\\\', '\\'))
}
