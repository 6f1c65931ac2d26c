/** The probes, metrics and findings of a local store, which has no nodes or groups. */
import { messageOf } from '../base/errors.js'
import { protocol, release } from '../base/protocol.js'
import { archiveProblems, archiveWarnings } from './archive.js'
import type { ClusterStatus } from './cluster-status.js'
import { spaceWarnings } from './disk-space.js'
import { spaceFamilies } from './metrics.js'
import type { LocalStatus } from './monitor.js'
import { family, single } from './prometheus.js'

export function localFindings(status: LocalStatus) {
  const { failure, isClosed, archive, diskSpace } = status
  const notLive = failure === null ? [] : [`the store has stopped serving: ${messageOf(failure)}`]
  const notReady = [...notLive, ...(isClosed ? ['the store is closed'] : [])]
  const problems = [...notReady, ...archiveProblems(archive)]
  const warnings = archiveWarnings(archive)
  ;(diskSpace?.state === 'full' ? problems : warnings).push(...spaceWarnings(status))
  return { notLive, notReady, problems, warnings }
}

export function asClusterStatus(status: LocalStatus): ClusterStatus {
  const { problems, warnings } = localFindings(status)
  const { id: clusterId, archive } = status
  return { clusterId, nodes: [], groups: [], moves: [], problems, warnings, ...(archive && { archive }) }
}

export function localMetrics(status: LocalStatus): string {
  const { notLive, notReady, problems, warnings } = localFindings(status)
  const { archive, disk, jobs } = status
  return [
    family('build_info', [[{ release, protocol: protocol.latest }, 1]]),
    family('node_live', single(Number(notLive.length === 0))),
    family('node_ready', single(Number(notReady.length === 0))),
    family('node_failed', single(notLive.length)),
    family('node_problems', single(problems.length)),
    family('node_warnings', single(warnings.length)),
    family('archive_age_seconds', single(archive && archive.ageMs / 1000)),
    family('jobs_running', single(jobs.length)),
    family('disk_free_bytes', single(disk?.freeBytes)),
    family('disk_size_bytes', single(disk?.totalBytes)),
    ...spaceFamilies(status),
  ].join('')
}
