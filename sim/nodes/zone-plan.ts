/**
 * Plans runs whose members have zones, and in which whole zones fail.
 *
 * Invariant: the zones are large enough that no group needs half of its replicas in one of them.
 */
import { SeededRandom } from '../../src/testing/seeded-random.js'
import type { PlannedFault } from './planned-events.js'

export interface ZoneLoss {
  readonly zone: string
  readonly how: 'power-loss' | 'partition'
  /** How long the zone stays away after every group has committed without it. */
  readonly outageUs: number
}

export interface PlannedZones {
  /** The zone of each member, by its number. */
  readonly ofMember: readonly string[]
  readonly deadAfterMs: number
  /** These run in turn, after the phase with faults. */
  readonly losses: readonly ZoneLoss[]
}

interface ZoneShape {
  readonly seed: number
  readonly faults: readonly PlannedFault[]
  readonly zones?: PlannedZones
}

const layouts = [
  // This cluster gathers its shards while a zone is replaced, and spreads them when the zone is back.
  { zones: 'aabc', replicas: 3, hasDefaultGroups: true },
  { zones: 'aaabc', replicas: 3 },
  { zones: 'aabbcc', replicas: 3 },
  { zones: 'aaabbc', replicas: 5 },
]
const deadAfterMs = 3000

/** Gives the members zones, and extends each power loss of the plan to a whole zone. */
export function withZones<Plan extends ZoneShape>(plan: Plan): Plan {
  const random = new SeededRandom(plan.seed, 'node zones')
  const { zones, ...layout } = random.pick(layouts)
  const ofMember = [...zones]
  const faults = plan.faults.flatMap((fault) => {
    if (fault.kind !== 'power-loss') return [fault]
    const lost = random.pick(ofMember)
    return ofMember.flatMap((zone, node) => (zone === lost ? [{ ...fault, node }] : []))
  })
  // The first outage is long enough for the zone to lose its replicas, so the later ones test that it got them back.
  const losses = [...'cab'].map((zone, at) => ({
    zone,
    how: random.pick(['power-loss', 'partition'] as const),
    outageUs: at === 0 ? 2 * deadAfterMs * 1000 : 0,
  }))
  return { ...plan, ...layout, nodes: zones.length, faults, zones: { ofMember, deadAfterMs, losses } }
}

/** Returns the options that the plan's zones add for a member. */
export function zoneOptions({ zones }: ZoneShape, member: number) {
  return zones && { zone: zones.ofMember[member], deadAfterMs: zones.deadAfterMs }
}
