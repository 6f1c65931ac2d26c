/**
 * Protocol versions cover what nodes and clients send to each other and what they write to their logs and data
 * directories. They allow a cluster to be upgraded one node at a time.
 *
 * | version | changes |
 * |---|---|
 * | 1 | the initial formats |
 * | 2 | the methods with which replicas are compared; transactions over any keys; heartbeats that waive the promise; job formats |
 * | 3 | KV requests through a relay; pins; predictions and ranges in commits; jobs with views, ranges or an id |
 * | 4 | placement by zone; the backlog of the watch history; watch polls that name their reader; archives; jobs on S3 |
 *
 * The cluster map records the latest version that each node supports, and the cluster's version, which is the highest
 * that all nodes support. The cluster's version never decreases. A new cluster begins at the version on which its
 * initial members agree (cluster/bootstrap/bootstrap.ts).
 *
 * **To change a format** (a command, record, message or method, or a field of one), add a version to the table, raise
 * `latest`, and follow these rules:
 * 1. Keep reading the format of every version from `oldest` on.
 * 2. Write and send the new format only once the cluster's version (known to the router, and to shard ownership in the
 *    engine) has reached the new one. If the format has a version byte, increment it.
 * 3. Respond in the format of the request, because clients are not listed in the map. A new response format needs a new
 *    request.
 * 4. Add fields to the cluster map only at the end of its lists, where earlier releases preserve them.
 * 5. Add the change to `test/integration/cluster/upgrade.test.ts` if no change of its kind is tested there.
 *
 * A Raft snapshot or log entry can be sent without checking the receiver's version. It contains only what the cluster's
 * version allowed, and every member supports that version. A release may raise `oldest` once clusters at lower versions
 * no longer need to upgrade to it directly.
 */
import { RefusedError } from './errors.js'

/** The version in `package.json`. That file is not read, because an application's bundle may lack it. */
export const release: string = '0.4.0'

/** The range of protocol versions that this build supports. */
export const protocol: { readonly oldest: number; readonly latest: number } = { oldest: 1, latest: 4 }

/** The version assumed for a node that does not state one. */
export const firstProtocolVersion = 1

/** The version that transactions over any keys need. */
export const transactionProtocolVersion = 2

/** The version from which a heartbeat may waive the followers' promise (raft/leader/lease.ts). */
export const waiverProtocolVersion = 2

/** The version from which a job's input has preambles (mapreduce/formats/preamble.ts), and its output may be CSV. */
export const jobProtocolVersion = 2

/** The version from which a member forwards KV requests to a node that their sender cannot reach. */
export const relayProtocolVersion = 3

/** The version that `kv.snapshot()` needs. */
export const pinProtocolVersion = 3

/** The version from which a job may have views, ranges, a snapshot or an id. */
export const storeJobProtocolVersion = 3

/** The version from which a commit may contain predictions, and ranges for its leader to check. */
export const sharedCommitProtocolVersion = 3

/** The version from which replicas are spread over zones. An earlier release's rebalancer would undo that. */
export const zoneProtocolVersion = 4

/** The version from which polls name their reader, and all replicas keep the history that readers still need. */
export const backlogProtocolVersion = 4

/** The version from which the history records expiries, and leaders serve archivers. */
export const archiveProtocolVersion = 4

/** The version from which a job may have URLs, or replace a range of a view. */
export const objectJobProtocolVersion = 4

/**
 * The request methods that every member serves once it has started. Do not add a method that 0.1.0 lacks:
 * its callers need the `UNKNOWN_METHOD` error to fall back.
 */
export const firstVersionMethods: ReadonlySet<string> = new Set([
  ...['describe', 'found', 'agree', 'introduce', 'status', 'survey-groups', 'transfer-leadership'],
  ...['prepare-replica', 'destroy-replica', 'is-member', 'move-step', 'move-look', 'move-reports'],
  ...['open', 'chunk', 'close'].map((name) => `snapshot-${name}`),
  ...['hold', 'propose', 'open', 'chunk', 'close'].map((name) => `backup-${name}`),
  ...['start', 'follow', 'cancel', 'report', 'source', 'input'].map((name) => `mapreduce.${name}`),
  ...['describe', 'task', 'beat', 'read', 'end', 'adopt', 'copy'].map((name) => `mapreduce.${name}`),
])

function releaseTooOld(subject: string, version: number): RefusedError {
  const { oldest, latest } = protocol
  return new RefusedError(
    'WRONG_PROTOCOL',
    `Incompatible release: ${subject} is at protocol version ${version}, but this release supports versions ${oldest} to ${latest}: start a release that supports version ${version}`,
  )
}

/** Throws RefusedError `WRONG_PROTOCOL` unless a node of this release can be a member of a cluster at this version. */
export function checkMemberVersion(subject: string, version: number): void {
  if (version > protocol.latest) throw releaseTooOld(subject, version)
  checkClientVersion(subject, version)
}

/**
 * Throws RefusedError `WRONG_PROTOCOL` if the cluster's version is too old for a client of this release. A newer
 * cluster is fine, because it responds in the format of the request.
 */
export function checkClientVersion(subject: string, version: number): void {
  const { oldest, latest } = protocol
  if (version >= oldest) return
  const message = `Incompatible release: ${subject} is at protocol version ${version}, but this release supports versions ${oldest} to ${latest}: first upgrade all its nodes to an intermediate release`
  throw new RefusedError('WRONG_PROTOCOL', message)
}

/**
 * Throws RefusedError `WRONG_PROTOCOL` unless this release can serve a caller that supports versions up to `latest`.
 */
export function checkCallerVersion(latest: number): void {
  if (latest >= protocol.oldest) return
  const message = `This node supports protocol versions ${protocol.oldest} to ${protocol.latest}, but the caller supports only versions up to ${latest}: upgrade the caller`
  throw new RefusedError('WRONG_PROTOCOL', message)
}
