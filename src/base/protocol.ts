/**
 * Protocol: the levels of what nodes and clients say to each other and write into their logs and folders, so that a
 * cluster can be upgraded one node at a time.
 *
 * | level | what it brought |
 * |---|---|
 * | 1 | all that there is |
 *
 * The cluster map says the latest level that each node speaks, and the cluster's own: the highest that all of them
 * speak. It never falls.
 *
 * **Whoever changes a format** (a command, a record, a message, a method, a field of one) adds a level here, raises
 * `latest`, and
 * 1. Goes on reading the form of every level from `least` on;
 * 2. Writes and sends the new form only where `level` (of `Router`, and of `Ownership` in the engine) has reached the
 *    new one; what has a version byte gets the next version;
 * 3. Answers in the form that was asked for, since clients are in no map: a new form of an answer has a request of its
 *    own;
 * 4. Adds fields to the cluster map at the ends of its lists only: earlier versions keep them;
 * 5. Adds the change to `test/integration/cluster/upgrade.test.ts` if it is of a kind that is not there.
 *
 * A snapshot or an entry needs no look at its receiver: it holds what the cluster's level allowed, and nobody is in the
 * cluster who does not speak that. A release may raise `least` when clusters of lower levels need not be upgraded to it
 * directly any more.
 */
import { RefusedError } from './errors.js'

/** What this build speaks. */
export const protocol: { readonly least: number; readonly latest: number } = { least: 1, latest: 1 }

/** What a node is that says nothing of its level. */
export const firstLevel = 1

function tooOld(who: string, level: number): RefusedError {
  const { least, latest } = protocol
  return new RefusedError(
    'WRONG_PROTOCOL',
    `${who} is at protocol level ${level}, and this release speaks levels ${least} to ${latest}: start a release that speaks level ${level}`,
  )
}

/** Throws RefusedError `WRONG_PROTOCOL` unless a node of this release can be in a cluster of this level. */
export function checkMemberLevel(who: string, level: number): void {
  if (level > protocol.latest) throw tooOld(who, level)
  checkClientLevel(who, level)
}

/** The same for a client: it is answered as it asks, also where the cluster has gone on. */
export function checkClientLevel(who: string, level: number): void {
  const { least, latest } = protocol
  if (level >= least) return
  const text = `${who} is at protocol level ${level}, and this release speaks levels ${least} to ${latest}: first upgrade all its nodes to a release between`
  throw new RefusedError('WRONG_PROTOCOL', text)
}

/** Throws RefusedError `WRONG_PROTOCOL` unless this release can answer whoever speaks levels up to this one. */
export function checkAsker(latest: number): void {
  if (latest >= protocol.least) return
  const text = `this node speaks protocol levels ${protocol.least} to ${protocol.latest}, and who asks only levels up to ${latest}: upgrade the one who asks`
  throw new RefusedError('WRONG_PROTOCOL', text)
}
