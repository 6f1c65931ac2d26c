/**
 * Renders the status page: one self-contained HTML document without scripts.
 *
 * Invariant: all data from the cluster (ids, addresses, names, labels, errors) appears as text. It always passes
 * through the `html` template tag, which escapes interpolated values.
 */

import { metaGroup } from '../protocol/entries/command.js'
import { formatTime } from './certificates.js'
import { describeNode } from './cluster-status.js'
import { describeChecks } from './corruption.js'
import { formatBytes, formatDuration, formatNumber, html, section, toDocument } from './html.js'
import { applicationSections, type PageContent } from './page-application.js'
import { busiestShards, metricsOf, placement, totals } from './page-usage.js'

/** `base` is the path of the page, without a trailing slash. */
export function toPage(content: PageContent, base: string, nowMs: number): string {
  const { clusterId, nodeId, nodes, groups, moves, problems } = content
  const { warnings = [], checks, lastBackupAtMs = null, protocolVersion, zones } = content
  const nodeRows = nodes.map((node) => {
    const { id, address, status, isForbidden, holdsNothing, zone = '' } = node
    const ledCount = groups.filter(({ leader }) => leader === id).length
    const isBad = status === null ? !isForbidden && !holdsNothing : status.failure !== null
    const state = isBad ? html`<span class="bad">${describeNode(node)}</span>` : describeNode(node)
    const zoneCell = zones ? html`<td>${zone}</td>` : ''
    return html`<tr><td>${id}</td><td>${address}</td>${zoneCell}<td>${state}</td><td>${ledCount}</td><td>${status?.release ?? ''}</td></tr>`
  })
  const versionNote =
    protocolVersion === undefined
      ? ''
      : html`<p class="legend">The cluster uses protocol version ${protocolVersion}.</p>`
  const groupRows = groups.map((entry) => {
    const { group, leader, members, live, shards, responding = members, isRestoring } = entry
    const { keys, bytes, operationsPerSecond } = metricsOf(entry, nodes) ?? {}
    const figures =
      group === metaGroup ? ['', '', ''] : [formatNumber(keys), formatBytes(bytes), formatNumber(operationsPerSecond)]
    const absence = entry.unreachedLeader ? `${entry.unreachedLeader} (not reached)` : 'none'
    const leaderCell = leader === null ? html`<span class="bad">${absence}</span>` : html`${leader}`
    const missing = members.filter((member) => !responding.includes(member))
    const missingNote = missing.length === 0 ? '' : html` <span class="bad">(missing: ${missing.join(', ')})</span>`
    const restoreNote = isRestoring ? html` <span class="bad">(restoring)</span>` : ''
    return html`<tr><td>${group}</td><td>${leaderCell}</td><td>${live ?? '?'} of ${members.length}: ${responding.join(', ')}${missingNote}</td><td>${shards}${restoreNote}</td>${figures.map((figure) => html`<td>${figure}</td>`)}</tr>`
  })
  const certificateRows = nodes.flatMap(({ id, status }) =>
    (status?.certificates ?? []).map(
      ({ subject, expiresAtMs, state }) =>
        html`<tr><td>${id}</td><td>${subject}</td><td>${formatTime(expiresAtMs)}</td><td${state === 'valid' ? '' : html` class="bad"`}>${state}</td></tr>`,
    ),
  )
  const checkLines = (checks === undefined ? [] : describeChecks(checks)).map((line) => html`<p>${line}</p>`)
  const checkSection = checks === undefined ? '' : html`<section><h2>Replica checks</h2>${checkLines}</section>`
  const corruptionRows = nodes.flatMap(({ id, status }) => {
    const { found = 0, rebuilt = 0, databasesReplaced = 0 } = status?.corruption ?? {}
    if (found + rebuilt + databasesReplaced === 0) return []
    return html`<tr><td>${id}</td><td>${found}</td><td>${rebuilt}</td><td>${databasesReplaced}</td></tr>`
  })
  const moveRows = moves.map(
    ({ from, to, shards }) => html`<tr><td>group ${from}</td><td>group ${to}</td><td>${shards}</td></tr>`,
  )
  const notices = nodes
    .flatMap(({ id, status }) => (status?.troubles ?? []).map((notice) => ({ id, ...notice })))
    .sort((left, right) => right.atMs - left.atMs)
    .slice(0, 20)
  const noticeRows = notices.map(
    ({ id, text, atMs, level }) =>
      html`<tr><td>${formatDuration(nowMs - atMs)} ago</td><td>${id}</td><td${level === 'error' ? html` class="bad"` : html``}>${text}</td></tr>`,
  )
  const findings = [
    ...problems.map((problem) => html`<li>${problem}</li>`),
    ...warnings.map((warning) => html`<li class="warning">Warning: ${warning}</li>`),
  ]
  const health =
    findings.length === 0
      ? html`<p class="good">The ${content.local ? 'store' : 'cluster'} is healthy.</p>`
      : html`<ul>${findings}</ul>`
  const [count, noun] = problems.length > 0 ? [problems.length, 'problem'] : [warnings.length, 'warning']
  const summary = count === 0 ? 'healthy' : `${count} ${noun}${count === 1 ? '' : 's'}`
  const body = html`<h1>${content.local ? 'Local store' : 'Cluster'} <span class="soft">${clusterId}</span></h1>
${health}
${content.local ? '' : totals(content, lastBackupAtMs, nowMs)}
${applicationSections(content, nowMs)}
${section('Nodes', nodeRows, ['node', 'address', ...(zones ? ['zone'] : []), 'state', 'groups led', 'release'])}${versionNote}
${placement(content)}
${section('Groups', groupRows, ['group', 'leader', 'responding replicas', 'shards', 'keys', 'size', 'operations/s'])}
${busiestShards(content)}
${checkSection}
${section('Corruption since the node started', corruptionRows, ['node', 'found', 'replicas rebuilt', 'databases replaced'])}
${section('Certificates', certificateRows, ['node', 'subject', 'expires', 'state'])}
${section('Shard moves', moveRows, ['from', 'to', 'remaining'])}
${section('Recent warnings and errors', noticeRows, ['when', 'node', 'message'])}
<p class="soft">As seen by ${nodeId}. <a href="${base}/json">JSON</a> · <a href="${base}/metrics">metrics</a></p>`
  return toDocument(summary, body, html`<meta http-equiv="refresh" content="5">`)
}
