/**
 * Protocol versions cover what nodes and clients send to each other and what they write to their logs and data
 * directories. They allow a cluster of the last release to be upgraded one node at a time.
 *
 * The cluster map records the latest version that each node supports, and the cluster's version, which is the highest
 * that all nodes support. The cluster's version never decreases. A new cluster begins at the version on which its
 * initial members agree (cluster/bootstrap/bootstrap.ts).
 *
 * Invariants:
 * 1. Stored data of any version up to `latest` opens. A cluster whose map is below `oldest` runs at `oldest`.
 * 2. A running peer below `oldest` is refused (cluster/discovery/seeds.ts), so nothing up to `oldest` needs a
 *    gate.
 *
 * **To change a format** (a command, record, message or method, or a field of one), raise `latest` unless that was done
 * since the last release, describe the change in docs/internals/wire-format.md, and follow these rules:
 * 1. Keep reading every stored format, and the messages of every version from `oldest` on.
 * 2. Write and send the new format only once the cluster's version has reached the new one. A call waits for that in
 *    shard/client/protocol-gate.ts, and the engine finds the version in its shard ownership. If the format has a version
 *    byte, increment it.
 * 3. Respond in the format of the request, because clients are not listed in the map. A new response format needs a new
 *    request.
 * 4. Add fields to the cluster map only at the end of its lists, where the last release preserves them.
 * 5. Add the change to `test/integration/cluster/upgrade.test.ts` if no change of its kind is tested there.
 *
 * A Raft snapshot or log entry can be sent without checking the receiver's version. It contains only what the cluster's
 * version allowed, and every member supports that version.
 */
import { RefusedError } from './errors.js'

/** The version in `package.json`. That file is not read, because an application's bundle may lack it. */
export const release: string = '0.5.0'

/** The range of protocol versions that this build speaks. */
export const protocol: { readonly oldest: number; readonly latest: number } = { oldest: 5, latest: 6 }

/** The first release that speaks `protocol.oldest`. */
export const oldestRelease = '0.5.0'

/** The version of a map, a node or a request that states none. */
export const firstProtocolVersion = 1

/** Throws RefusedError `WRONG_PROTOCOL` if a cluster at this version needs a later release of its members. */
export function checkMemberVersion(subject: string, version: number): void {
  if (version <= protocol.latest) return
  throw new RefusedError(
    'WRONG_PROTOCOL',
    `Incompatible release: ${subject} is at protocol version ${version}, but this release supports at most ${protocol.latest}: start a release that supports version ${version}`,
  )
}

/** Throws RefusedError `WRONG_PROTOCOL` if a running peer supports only versions up to `latest`, and that is too old. */
export function checkPeerVersion(peer: string, latest: number): void {
  if (latest < protocol.oldest) throw new RefusedError('WRONG_PROTOCOL', describeOlderPeer(peer))
}

export function describeOlderPeer(peer: string): string {
  return `Incompatible release: ${peer} uses a protocol from before quorate ${oldestRelease}: stop it, and start it with ${oldestRelease} or later`
}
