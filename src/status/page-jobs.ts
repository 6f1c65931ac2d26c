/** Renders the page that lists the jobs of one queue. The invariant of page.ts holds here too. */
import { formatDateMs } from '../base/runtime.js'
import { formatDuration, html, type Markup, toDocument } from './html.js'
import type { JobQuery, ShownJob, ShownJobs } from './queue-jobs.js'
import { jobStates } from './queues.js'

/** Returns a URL that consists only of a query, so it works wherever the page is mounted. */
export function jobsUrl(query: JobQuery): string {
  return `?${new URLSearchParams(Object.entries(query).filter(([, value]) => value !== undefined))}`
}

/** `base` is the path of the page, without a trailing slash. It does not refresh, which would erase a typed filter. */
export function toJobsPage(query: JobQuery, { jobs, next }: ShownJobs, base: string, nowMs: number): string {
  const { queue, state, group } = query
  const tabs = [...jobStates, undefined].map((each) => {
    const current = each === state ? html` aria-current="page"` : ''
    return html`<a href="${jobsUrl({ queue, state: each, group })}"${current}>${each ?? 'all'}</a> `
  })
  const pages = [
    ...(query.cursor === undefined ? [] : [html`<a href="${jobsUrl({ queue, state, group })}">First page</a> `]),
    ...(next === null ? [] : [html`<a rel="next" href="${jobsUrl({ ...query, cursor: next })}">Next page</a>`]),
  ]
  const body = html`<h1>Queue <bdi class="soft">${queue}</bdi></h1>
<nav>${tabs}</nav>
<form><input type="hidden" name="queue" value="${queue}"><input type="hidden" name="state" value="${state ?? ''}">
<label>Job group <input name="group" value="${group ?? ''}"></label> <button>Filter</button></form>
${jobs.length === 0 ? html`<p>No ${query.cursor === undefined ? '' : 'more '}jobs.</p>` : jobTable(jobs, nowMs)}
<nav>${pages}</nav>
<p class="soft"><a href="${base}/">Status</a> · <a href="${base}/json${jobsUrl(query)}">JSON</a></p>`
  return toDocument(`${state ?? 'all'} jobs of ${queue}`, body)
}

/** Leaves out the columns that no job on this page has a value for. */
function jobTable(jobs: readonly ShownJob[], nowMs: number): Markup {
  const time = (atMs: number | undefined) => (atMs === undefined ? undefined : relativeTime(atMs, nowMs))
  const cellsByHeading: Record<string, (job: ShownJob) => string | number | Markup | undefined> = {
    id: ({ id }) => id,
    group: ({ group }) => group,
    state: ({ state }) => state,
    attempts: ({ attempts }) => attempts,
    due: ({ dueMs }) => time(dueMs),
    started: ({ startedMs }) => time(startedMs),
    worker: ({ worker }) => worker,
    failed: ({ failedMs }) => time(failedMs),
    error: ({ error }) => error,
  }
  const columns = Object.entries(cellsByHeading).filter(([, cellOf]) => jobs.some((job) => cellOf(job) !== undefined))
  const head = columns.map(([heading]) => html`<th>${heading}</th>`)
  const rows = jobs.map(
    (job) =>
      html`<tr>${columns.map(([heading, cellOf]) => html`<td class="${heading}">${cellOf(job) ?? ''}</td>`)}</tr>`,
  )
  return html`<div class="jobs"><table><thead><tr>${head}</tr></thead><tbody>${rows}</tbody></table></div>`
}

/** The latest time that a Date can hold. */
const maxDateMs = 8.64e15

function relativeTime(atMs: number, nowMs: number): Markup {
  const text = atMs > nowMs ? `in ${formatDuration(atMs - nowMs)}` : `${formatDuration(nowMs - atMs)} ago`
  return html`<span title="${Math.abs(atMs) <= maxDateMs ? formatDateMs(atMs) : ''}">${text}</span>`
}
