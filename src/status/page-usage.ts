/**
 * Renders the parts of the status page that show how the cluster is used: its totals, the placement of its replicas,
 * and its busiest shards.
 *
 * Invariant: a figure that no responding node reports is shown as `?`, and so is a total that would include it.
 */

import type { ClusterStatus, GroupEntry, NodeEntry } from './cluster-status.js'
import { formatBytes, formatDuration, formatNumber, html, type Markup, section } from './html.js'
import { busiestOf, type GroupMetrics } from './member-metrics.js'

const maxShownShards = 5

/** What a replica does, by the class that draws it. */
const replicaStates = { leader: 'leader', follower: 'follower', behind: 'catching up', missing: 'missing' } as const

/** Returns a group's measurements: those of its leader, which also serves the reads, or else of any replica. */
export function metricsOf({ group, leader }: GroupEntry, nodes: readonly NodeEntry[]): GroupMetrics | undefined {
  const on = (node: NodeEntry | undefined) => node?.status?.metrics?.groups.find((each) => each.group === group)
  return on(nodes.find(({ id }) => id === leader)) ?? nodes.map(on).find((metrics) => metrics?.keys !== undefined)
}

function sumOf(values: readonly (number | undefined)[]): number | undefined {
  return values.includes(undefined) ? undefined : values.reduce((sum: number, value) => sum + value!, 0)
}

export function totals(
  { groups, nodes, archive }: ClusterStatus,
  lastBackupAtMs: number | null,
  nowMs: number,
): Markup {
  const metrics = groups.filter(({ shards }) => shards > 0).map((group) => metricsOf(group, nodes))
  const total = (field: 'operationsPerSecond' | 'keys' | 'bytes') => sumOf(metrics.map((each) => each?.[field]))
  const times = [lastBackupAtMs, archive?.lastPointAtMs].filter((each) => typeof each === 'number')
  const figures = Object.entries({
    'operations/s': formatNumber(total('operationsPerSecond')),
    keys: formatNumber(total('keys')),
    size: formatBytes(total('bytes')),
    'last backup': times.length === 0 ? 'none known' : `${formatDuration(nowMs - Math.max(...times))} ago`,
  })
  return html`<dl>${figures.map(([name, value]) => html`<div><dt>${name}</dt><dd>${value}</dd></div>`)}</dl>`
}

/** Draws a row for each node, with a box for each of its replicas. A group has the same position in every row. */
export function placement({ groups, nodes }: ClusterStatus): Markup {
  const rows = nodes.map((node) => {
    const boxes = groups.map((entry) => {
      const state = stateOf(node, entry)
      if (state === null) return html`<span class="replica"></span>`
      const label = `group ${entry.group} on ${node.id}: ${replicaStates[state]}`
      return html`<span class="replica ${state}" role="img" aria-label="${label}" title="${label}">${entry.group}</span>`
    })
    const metrics = node.status?.metrics
    const size = formatBytes(metrics && sumOf(metrics.groups.map(({ bytes }) => bytes)))
    return html`<tr><td>${node.id}</td><td>${boxes}</td><td>${size}</td></tr>`
  })
  const legend = Object.entries(replicaStates).map(
    ([state, text]) => html`<span><span class="replica ${state}"></span>${text}</span> `,
  )
  return section('Placement', rows, ['node', 'groups', 'size'], html`<p class="legend">${legend}</p>`)
}

/** Returns null if the node neither holds the group nor should. */
function stateOf({ id, status }: NodeEntry, entry: GroupEntry): keyof typeof replicaStates | null {
  const { group, leader, members, responding = members } = entry
  if (leader === id) return 'leader'
  const replica = status?.groups.find((each) => each.group === group && !each.isStopped)
  if (replica?.receiving || replica?.isCorrupt) return 'behind'
  if (responding.includes(id)) return 'follower'
  if (replica?.learners.includes(id)) return 'behind'
  return members.includes(id) ? 'missing' : null
}

export function busiestShards({ nodes }: ClusterStatus): Markup {
  const rates = busiestOf(nodes.flatMap(({ status }) => status?.metrics?.busiestShards ?? []))
  const rows = rates
    .slice(0, maxShownShards)
    .map(
      ({ shard, group, operationsPerSecond }) =>
        html`<tr><td>${shard}</td><td>${group}</td><td>${formatNumber(operationsPerSecond)}</td></tr>`,
    )
  return section('Busiest shards', rows, ['shard', 'group', 'operations/s'])
}
