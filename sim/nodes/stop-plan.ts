/** Plans the stop trials of a run, in which an operator stops each node that `cluster.checkStop` calls safe to stop. */
import { SeededRandom } from '../../src/testing/seeded-random.js'
import type { NodeFaultKind, PlannedFault } from './planned-events.js'

export interface PlannedStop {
  /** The node to stop, chosen like the target of a fault. */
  readonly node: number
  readonly group: number
  /** Chooses the node that makes the call, among those that run. */
  readonly caller: number
  readonly wait: boolean
  readonly how: 'kill' | 'power-loss' | 'close'
}

type ChangeStage = 'requested' | 'learner' | 'joint'

/** The fields are in the order in which they take effect. */
export interface StopTrial {
  /** The time to recover from earlier faults. */
  readonly pauseUs: number
  /** A fault that changes the members of groups, and the stage of that change at which the trial continues. */
  readonly change?: { readonly fault: PlannedFault; readonly until: ChangeStage }
  /** These faults start together. Those that last longer than `delayUs` stay until the end of the trial. */
  readonly faults: readonly PlannedFault[]
  readonly delayUs: number
  /** The nodes are checked in turn, and those that were stopped stay down. */
  readonly stops: readonly PlannedStop[]
}

/** Each trial picks from these lists. */
export interface StopMix {
  readonly count: number
  readonly changes: readonly (NodeFaultKind | null)[]
  readonly stages: readonly ChangeStage[]
  readonly faults: readonly NodeFaultKind[]
  /** The number of the node that all changes and faults hit. By default, each picks its own. */
  readonly victim?: number
  readonly faultCounts: readonly number[]
  /** In election timeouts. */
  readonly delays: readonly number[]
  /** The share of the faults that end just before the first check, so that their nodes lag behind. */
  readonly endingShare: number
}

interface StopShape {
  readonly seed: number
  readonly nodes: number
  readonly spareNodes: number
  readonly groups: number
  readonly electionTimeoutUs: number
}

export const defaultStopMix: StopMix = {
  count: 3,
  changes: [null, null, null, 'wipe', 'damage-log', 'join', 'remove', 'replace', 'drain'],
  stages: ['requested', 'learner', 'joint'],
  faults: [
    'hung-disk',
    'hung-disk',
    'kill',
    'close',
    'pause',
    'transfer',
    'flip-state',
    'isolate',
    'partition',
    'one-way',
    'bridge',
    'silent-link',
  ],
  faultCounts: [0, 1, 1, 2],
  delays: [0, 0.3, 3, 10],
  endingShare: 0.25,
}

/** Generates trials for half of the runs. The first one meets only the faults that the run has left active. */
export function randomStopTrials(shape: StopShape): StopTrial[] {
  const count = new SeededRandom(shape.seed, 'node stop count').pick([0, 0, 2, 4])
  return generateStopTrials(shape, { ...defaultStopMix, count }).map((trial, number) =>
    number === 0 ? { pauseUs: 0, faults: [], delayUs: 0, stops: trial.stops } : trial,
  )
}

export function generateStopTrials(shape: StopShape, mix: StopMix): StopTrial[] {
  const { seed, nodes, spareNodes, groups, electionTimeoutUs } = shape
  const random = new SeededRandom(seed, 'node stops')
  const target = () => ({
    node: random.chance(0.3) ? -1 : random.integer(0, nodes + spareNodes - 1),
    group: random.integer(1, groups),
  })
  const fault = (kind: NodeFaultKind, durationUs: number): PlannedFault => {
    const { node, group } = target()
    return { atUs: 0, kind, node: mix.victim ?? node, group, durationUs, amount: random.integer(0, 0x7fffffff) }
  }
  return Array.from({ length: mix.count }, () => {
    const change = random.pick(mix.changes)
    const delayUs = Math.ceil(random.pick(mix.delays) * electionTimeoutUs)
    return {
      pauseUs: random.pick([5, 20]) * electionTimeoutUs,
      ...(change !== null && {
        change: {
          fault: fault(change, change === 'drain' ? 20 * electionTimeoutUs : 0),
          until: random.pick(mix.stages),
        },
      }),
      faults: Array.from({ length: random.pick(mix.faultCounts) }, () =>
        fault(random.pick(mix.faults), random.chance(mix.endingShare) ? delayUs : delayUs + 1),
      ),
      delayUs,
      stops: Array.from({ length: random.pick([1, 2]) }, () => ({
        ...target(),
        caller: random.integer(0, 99),
        wait: random.chance(0.2),
        how: random.pick(['kill', 'power-loss', 'close'] as const),
      })),
    }
  })
}
