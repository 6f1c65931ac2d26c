/** Injected bugs in `cluster.checkStop` and in readiness. Most of them falsify what the check learns from the nodes. */
import { CloneGuard } from '../../../src/cluster/identity/clone-guard.js'
import { MapKeeper } from '../../../src/cluster/map-keeper.js'
import { type PeerReplica, statusQuery } from '../../../src/cluster/peer-status.js'
import { linkMethod } from '../../../src/cluster/survey.js'
import { probeQuery } from '../../../src/engine/disk-watch.js'
import { metaGroup } from '../../../src/protocol/entries/command.js'
import { Links } from '../../../src/shard/client/links.js'
import { Readiness } from '../../../src/status/readiness.js'
import { Messenger } from '../../../src/transport/rpc/messenger.js'
import type { Seams } from '../seams.js'
import type { NodeMutation } from './mutation.js'

/** Modifies each replica in the status that one node gets from another. */
function misreadReplicas(seams: Seams, modify: (replica: PeerReplica) => PeerReplica): void {
  seams.replace({ prototype: statusQuery }, 'decode', (decode) => {
    return function (reply) {
      const status = decode.call(this, reply)
      return { ...status, groups: status.groups.map(modify) }
    }
  })
}

/** Lets a probe succeed without being sent. */
function skipProbe(seams: Seams, skipped: string): void {
  seams.replace(Messenger, 'request', (request) => {
    return function (to, method, ...rest) {
      return method === skipped ? Promise.resolve(Uint8Array.of(1)) : request.call(this, to, method, ...rest)
    }
  })
}

export const healthMutations: readonly NodeMutation[] = [
  {
    name: 'stop-check-probes-no-disk',
    violates: ['H1'],
    plan: 'stopsWithHungDisks',
    description: 'A voter counts because it responds, although its disk has just begun to hang',
    inject: (seams) => skipProbe(seams, probeQuery.method),
  },
  {
    name: 'stop-check-probes-no-link',
    violates: ['H1'],
    plan: 'stopsWithCutLinks',
    description: 'Two voters count because they follow the leader, although they cannot reach each other',
    inject: (seams) => skipProbe(seams, linkMethod),
  },
  {
    name: 'stop-check-confuses-incarnations',
    violates: ['H1'],
    plan: 'stopsWithWipedDisks',
    description: 'The learner on a node that has lost its disk is taken for its earlier incarnation, which is a voter',
    inject: (seams) =>
      misreadReplicas(seams, (replica) => ({
        ...replica,
        learners: replica.learners.filter((id) => !replica.voters.includes(id)),
        silent: replica.silent.filter((id) => !replica.learners.includes(id)),
      })),
  },
  {
    name: 'stop-check-trusts-the-map',
    violates: ['H1'],
    plan: 'stopsDuringReplacements',
    description: "The members in the cluster map are taken for a group's voters, although one is still a learner",
    inject: (seams) => {
      const members = new Map<number, readonly string[]>()
      seams.replace(MapKeeper, 'latest', (latest) => {
        return async function (options) {
          const map = await latest.call(this, options)
          for (const group of map.groups) members.set(group.id, group.members)
          return map
        }
      })
      misreadReplicas(seams, ({ isChanging: _, ...replica }) => ({
        ...replica,
        voters: members.get(replica.group) ?? replica.voters,
        learners: [],
      }))
    },
  },
  {
    name: 'stop-check-forgets-meta-group',
    violates: ['H1'],
    plan: 'stopsBesideMetaGroup',
    description: 'Only the groups that hold shards are checked',
    inject: (seams) =>
      seams.replace(MapKeeper, 'latest', (latest) => {
        return async function (options) {
          const map = await latest.call(this, options)
          return { ...map, groups: map.groups.filter(({ id }) => id !== metaGroup) }
        }
      }),
  },
  {
    name: 'stop-check-ignores-lag',
    violates: ['H2'],
    plan: 'stopsWithLaggingFollowers',
    description: 'A voter counts as soon as it follows the leader, however far behind it is',
    inject: (seams) => misreadReplicas(seams, (replica) => ({ ...replica, lastIndex: 0 })),
  },
  {
    name: 'stop-check-awaits-next-entry',
    violates: ['H3'],
    plan: 'plainWrites',
    description: "A follower counts only beyond the leader's last index, so no stop is ever safe in an idle cluster",
    inject: (seams) => misreadReplicas(seams, (replica) => ({ ...replica, durableIndex: replica.durableIndex - 1 })),
  },
  {
    name: 'catching-up-never-ends',
    violates: ['H4'],
    plan: 'lostDisks',
    description: 'A member that has once been reported as catching up stays unready',
    inject: (seams) => {
      const awaited = new WeakMap<Readiness, readonly number[]>()
      seams.replace(Readiness, 'facts', (facts) => {
        return function () {
          const found = facts.call(this)
          if (found.catchingUp?.length) awaited.set(this, found.catchingUp)
          return { ...found, catchingUp: awaited.get(this) ?? [] }
        }
      })
    },
  },
  {
    name: 'sole-voter-awaits-a-response',
    violates: ['H5'],
    plan: 'soleVoterRestarts',
    description: 'A restarted member is ready only once a peer has responded, even if no group needs that peer',
    inject: (seams) => seams.replaceGetter(CloneGuard, 'silentPeers', () => undefined),
  },
  {
    name: 'cut-off-by-the-last-report',
    violates: ['H5'],
    plan: 'allMembersMove',
    description: 'A peer counts as unreachable if the last report about any of its addresses was a loss',
    inject: (seams) => {
      const lost = new WeakMap<Links, Set<string>>()
      seams.replace(Links, 'onLost', (onLost) => {
        return function (node, ...rest) {
          lost.getOrInsert(this, new Set()).add(node)
          onLost.call(this, node, ...rest)
        }
      })
      seams.replace(Links, 'onConnected', (onConnected) => {
        return function (node) {
          lost.get(this)?.delete(node)
          onConnected.call(this, node)
        }
      })
      seams.replace(Links, 'whyUnreachable', () => {
        return function (node) {
          return lost.get(this)?.has(node) ? 'it was lost' : undefined
        }
      })
    },
  },
]
