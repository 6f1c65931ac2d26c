/** Injected bugs in how replicas are spread over zones. */
import type { ClusterMap } from '../../../src/shard/map/cluster-map.js'
import { Zones } from '../../../src/shard/map/replica-placement.js'
import type { NodeMutation } from './mutation.js'
import { modifyMapChanges } from './placement-mutations.js'

const countAbsent = ({ nodes }: ClusterMap) => nodes.filter(({ isAbsent }) => isAbsent).length

export const zoneMutations: readonly NodeMutation[] = [
  {
    name: 'first-layout-ignores-zones',
    violates: ['Z1'],
    plan: 'zones',
    description: 'Zones decide where new replicas go, but no existing replica moves for them',
    inject: (seams) => seams.replace(Zones, 'has', () => () => false),
  },
  {
    name: 'evening-out-ignores-zones',
    violates: ['Z2'],
    plan: 'zones',
    description: 'Replicas leave a small zone for the sake of even counts, and are then spread to it again',
    inject: (seams) =>
      seams.replace(Zones, 'gain', (original) => {
        return function (members, from, to) {
          return Math.max(0, original.call(this, members, from, to))
        }
      }),
  },
  {
    name: 'returned-zone-stays-empty',
    violates: ['Z1'],
    plan: 'zones',
    description: 'The members of a zone that was replaced during a long outage stay absent when they are back',
    inject: (seams) => modifyMapChanges(seams, (next, map) => (countAbsent(next) < countAbsent(map) ? null : next)),
  },
]
