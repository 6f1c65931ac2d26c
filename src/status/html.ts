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

const style = new Markup(`
:root { color-scheme: light dark; --line: #8884; --soft: #888; --good: #1a7f37; --bad: #cf222e; --warn: #bf8700 }
@media (prefers-color-scheme: dark) { :root { --good: #4ac26b; --bad: #ff7b72 } }
* { box-sizing: border-box }
body { font: 15px/1.45 system-ui, sans-serif; margin: 0 auto; max-width: 62rem; padding: 1rem }
h1 { font-size: 1.3rem; margin: 0; overflow-wrap: anywhere } h2 { font-size: 1.05rem; margin: 1.6rem 0 .4rem }
table { border-collapse: collapse; width: 100% }
th, td { border-top: 1px solid var(--line); padding: .35rem .6rem .35rem 0; text-align: left; vertical-align: top }
th { border: 0; color: var(--soft); font-size: .8rem; font-weight: 500; overflow-wrap: anywhere }
td { overflow-wrap: anywhere; unicode-bidi: isolate; white-space: pre-wrap }
ul { list-style: none; margin: .8rem 0 0; padding: 0 }
li { border-left: 3px solid var(--bad); margin: .3rem 0; overflow-wrap: anywhere; padding-left: .6rem }
li.warning { border-color: var(--warn) }
.good { color: var(--good) } .bad { color: var(--bad) } .soft { color: var(--soft) }
dl { display: flex; flex-wrap: wrap; gap: .6rem 2.4rem; margin: 1.4rem 0 0 }
dt, .legend { color: var(--soft); font-size: .8rem } dd { font-size: 1.3rem; margin: 0 }
.legend { margin: .3rem 0 0 } .legend > span { margin-right: .8rem; white-space: nowrap }
.replica { border: 2px solid transparent; border-radius: 5px; display: inline-block; font-size: .8rem; height: 1.6rem;
  line-height: 1.35rem; margin: 0 .25rem .15rem 0; text-align: center; vertical-align: top; white-space: nowrap; width: 2.2rem }
.legend .replica { height: 1rem; width: 1.3rem }
.leader { background: var(--good); color: Canvas; font-weight: 600 } .follower { border-color: var(--good) }
.behind { border: 2px dotted var(--warn) } .missing { border: 2px dashed var(--bad); color: var(--bad) }
progress { accent-color: var(--good); width: 5rem }
nav, form { margin: .8rem 0 } nav a { margin-right: .6rem } input, button { font: inherit }
[aria-current] { color: inherit; font-weight: 600; text-decoration: none }
.jobs { overflow-x: auto } .jobs th, .jobs .state, .jobs span { white-space: nowrap }
.jobs .id, .jobs .group, .jobs .worker { min-width: 7rem } .jobs .error { min-width: 14rem }
`)

/** Returns a self-contained document. `head` holds further elements for its head. */
export function toDocument(title: string, body: Markup, head = html``): string {
  return html`<!doctype html>
<html lang="en"><head><meta charset="utf-8"><title>quorate: ${title}</title>
<meta name="viewport" content="width=device-width, initial-scale=1">${head}
<link rel="icon" href="data:,"><style>${style}</style></head><body>
${body}
</body></html>
`.text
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
