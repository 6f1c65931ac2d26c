/**
 * Renders the first part of the status page, which shows the application's things: locks, queues, indexes, totals,
 * jobs, the archive and disk space. The invariant of page.ts holds here too.
 */
import type { LockInspection } from '../lock/index.js'
import type { ClusterStatus } from './cluster-status.js'
import { formatBytes, formatDuration, formatNumber, html, type Markup, section } from './html.js'
import type { IndexBuildReport } from './index-builds.js'
import { jobsUrl } from './page-jobs.js'
import { jobStates, type QueueReport } from './queues.js'
import type { Measurements, StoreStatus } from './store-status.js'
import { describeLag, type TotalsReport } from './totals.js'

/** What the page shows of a node or a local store. */
type StoreEntry = Pick<StoreStatus, 'id' | 'failure' | 'isClosed' | 'jobs' | 'archive' | 'diskSpace'> &
  Pick<Measurements, 'disk'>

export interface PageContent
  extends ClusterStatus,
    Partial<QueueReport>,
    Partial<IndexBuildReport>,
    Partial<TotalsReport> {
  /** The node that served the request. */
  readonly nodeId: string
  /** Present for a local store, which has no nodes or groups. */
  readonly local?: StoreEntry
  readonly locks: readonly LockInspection[]
  /** How many locks were omitted from `locks`. */
  readonly moreLocks: number
  /** The error that kept the locks from being read, or null. */
  readonly locksFailure: string | null
  /** When the last backup ended, in milliseconds since the Unix epoch. Null if none is known. */
  readonly lastBackupAtMs?: number | null
}

export function applicationSections(content: PageContent, nowMs: number): Markup[] {
  const { local, nodeId, nodes } = content
  const stores = local
    ? [{ ...local, id: nodeId }]
    : nodes.flatMap(({ id, status }) => (status ? { ...status, id, disk: status.metrics?.disk } : []))
  return [
    lockTable(content, nowMs),
    queueTable(content),
    indexTable(content),
    indexBuildTable(content),
    totalsTable(content),
    jobTable(stores),
    archiveTable(content),
    diskTable(stores),
  ]
}

function lockTable({ locks, moreLocks, locksFailure }: PageContent, nowMs: number): Markup {
  const lockRows = locks.map(({ name, holder, holders = [], waiters }) => {
    const names = holders.map(({ label, host, process }) => label || `${host}, process ${process}`)
    const since = holder === null ? '' : formatDuration(nowMs - holder.sinceMs)
    const waiting = waiters.map(({ label, host, process }) => label || `${host}, process ${process}`)
    const shownWaiters = waiting.length > 5 ? [...waiting.slice(0, 5), `and ${waiting.length - 5} more`] : waiting
    return html`<tr><td>${name}</td><td>${names.join(', ')}</td><td>${since}</td><td>${shownWaiters.join(', ')}</td></tr>`
  })
  const lockNote =
    locksFailure !== null
      ? html`<p class="bad">The locks could not be read: ${locksFailure}</p>`
      : moreLocks > 0
        ? html`<p class="soft">and ${moreLocks} more locks</p>`
        : html``
  return html`${section('Locks', lockRows, ['lock', 'held by', 'age', 'waiters'])}${lockNote}`
}

function queueTable({ queues = [], moreQueues = 0, queuesFailure = null }: Partial<QueueReport>): Markup {
  if (queuesFailure !== null) return html`<p class="bad">The queues could not be read: ${queuesFailure}</p>`
  const rows = queues.map((queue) => {
    const counts = jobStates.map(
      (state) => html`<td><a href="${jobsUrl({ queue: queue.name, state })}">${formatNumber(queue[state])}</a></td>`,
    )
    const wait = queue.waiting === 0 ? '' : formatDuration(queue.oldestWaitingMs)
    const run = queue.running === 0 ? '' : formatDuration(queue.oldestRunningMs)
    const pause = queue.paused ? html` <span class="soft">(paused)</span>` : ''
    return html`<tr><td><bdi>${queue.name}</bdi>${pause}</td>${counts}<td>${wait}</td><td>${run}</td></tr>`
  })
  const note = moreQueues === 0 ? html`` : html`<p class="soft">and ${moreQueues} more queues</p>`
  return section('Queues', rows, ['queue', ...jobStates, 'longest wait', 'longest run'], note)
}

function indexBuildTable(report: Partial<IndexBuildReport>): Markup {
  const { indexBuilds = [], moreIndexBuilds = 0, indexesFailure = null } = report
  if (indexesFailure !== null) return html`<p class="bad">The indexes could not be read: ${indexesFailure}</p>`
  const rows = indexBuilds.map(({ view, name, visitedKeys, failure }) => {
    const state =
      visitedKeys === null
        ? html`<td class="bad">failed: ${failure ?? ''}</td>`
        : html`<td>building: ${formatNumber(visitedKeys)} keys visited</td>`
    return html`<tr><td>${view}</td><td>${name}</td>${state}</tr>`
  })
  const note = moreIndexBuilds === 0 ? html`` : html`<p class="soft">and ${moreIndexBuilds} more indexes</p>`
  return section('Index builds', rows, ['view', 'index', 'state'], note)
}

function indexTable({ indexes = [], moreIndexes = 0 }: PageContent): Markup {
  const rows = indexes.map(
    ({ view, name, isUnique, state }) =>
      html`<tr><td>${view}</td><td>${name}${isUnique ? ' (unique)' : ''}</td><td>${state}</td></tr>`,
  )
  const note = moreIndexes === 0 ? html`` : html`<p class="soft">and ${moreIndexes} more indexes</p>`
  return section('Indexes', rows, ['view', 'index', 'state'], note)
}

function totalsTable({ totals = [], moreTotals = 0, totalsFailure = null }: PageContent): Markup {
  if (totalsFailure !== null) return html`<p class="bad">The totals could not be read: ${totalsFailure}</p>`
  const rows = totals.map((each) => {
    const { view, name, state, values, failedValues } = each
    const cells = [formatNumber(values), formatNumber(failedValues), describeLag(each) ?? '']
    return html`<tr><td>${view}</td><td>${name}</td><td${state === 'stopped' ? html` class="bad"` : ''}>${state}</td>${cells.map((cell) => html`<td>${cell}</td>`)}</tr>`
  })
  const note = moreTotals === 0 ? html`` : html`<p class="soft">and ${moreTotals} more totals</p>`
  return section('Totals', rows, ['view', 'name', 'state', 'values', 'failed values', 'lag'], note)
}

function jobTable(stores: readonly StoreEntry[]): Markup {
  const rows = stores.flatMap(({ id, jobs = [] }) =>
    jobs.map(
      ({ job, phase, done, total }) =>
        html`<tr><td>${job}</td><td>${id}</td><td>${phase} ${done} of ${total}</td><td><progress value="${done}" max="${Math.max(total, 1)}"></progress></td></tr>`,
    ),
  )
  return section('Jobs', rows, ['job', 'started on', 'tasks', ''])
}

function archiveTable({ archive }: PageContent): Markup {
  if (archive === undefined)
    return html`<section><h2>Archive</h2><p class="soft">Continuous backup is off.</p></section>`
  const { to, isEncrypted, lastPointAtMs, ageMs, archiver } = archive
  const point = lastPointAtMs === null ? 'none yet' : `${formatDuration(ageMs)} ago`
  const row = html`<tr><td>${to}</td><td>${point}</td><td>${isEncrypted ? 'yes' : 'no'}</td><td>${archiver ?? ''}</td></tr>`
  return section('Archive', [row], ['destination', 'last restore point', 'encrypted', 'written by'])
}

function diskTable(stores: readonly StoreEntry[]): Markup {
  const rows = stores.map(({ id, disk, diskSpace }) => {
    const { state = '?', reserveBytes } = diskSpace ?? {}
    const sizes = [disk?.freeBytes, disk?.totalBytes, reserveBytes].map((bytes) => html`<td>${formatBytes(bytes)}</td>`)
    return html`<tr><td>${id}</td>${sizes}<td${/low|full/.test(state) ? html` class="bad"` : ''}>${state}</td></tr>`
  })
  return section('Disk space', rows, ['node', 'free', 'volume', 'reserve', 'state'])
}
