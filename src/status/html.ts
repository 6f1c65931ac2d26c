/**
 * Builds the HTML of the status page, and formats its numbers.
 *
 * Invariant: the `html` template tag escapes every interpolated value that is not its own result.
 */

/** A fragment of HTML that is safe to insert without escaping. */
export class Markup {
  readonly text: string
  constructor(text: string) {
    this.text = text
  }
}

type Part = string | number | Markup | readonly Markup[]

export function html(strings: TemplateStringsArray, ...parts: readonly Part[]): Markup {
  const toText = (part: Part): string => {
    if (part instanceof Markup) return part.text
    if (Array.isArray(part)) return part.map(toText).join('')
    return `${part}`.replace(/[&<>"']/g, (character) => `&#${character.charCodeAt(0)};`)
  }
  return new Markup(strings.reduce((text, string, index) => text + toText(parts[index - 1]!) + string))
}

/** Returns a table under a title, or nothing if there are no rows. */
export function section(title: string, rows: readonly Markup[], headings: readonly string[], note = html``): Markup {
  if (rows.length === 0) return html``
  const head = headings.map((heading) => html`<th>${heading}</th>`)
  return html`<section><h2>${title}</h2><table><thead><tr>${head}</tr></thead><tbody>${rows}</tbody></table>${note}</section>`
}

export function formatDuration(durationMs: number): string {
  const seconds = Math.max(Math.round(durationMs / 1000), 0)
  if (seconds < 120) return `${seconds} s`
  return seconds < 7200 ? `${Math.round(seconds / 60)} min` : `${Math.round(seconds / 3600)} h`
}

/** Shows one decimal below 10, and `?` for a value that is not known. */
export function formatNumber(value: number | undefined): string {
  return value?.toLocaleString('en-US', { maximumFractionDigits: value < 10 ? 1 : 0 }) ?? '?'
}

export function formatBytes(bytes: number | undefined): string {
  if (bytes === undefined) return '?'
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB']
  const power = Math.min(Math.floor(Math.log2(Math.max(bytes, 1)) / 10), units.length - 1)
  return `${formatNumber(bytes / 1024 ** power)} ${units[power]}`
}
