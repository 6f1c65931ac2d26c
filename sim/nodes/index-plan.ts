/** The part of a plan that writes views with indexes, with and without maintaining them, and builds and drops those. */
import { indexPrefix, totalsPrefix } from '../../src/protocol/keys/reserved-keys.js'
import { SeededRandom } from '../../src/testing/seeded-random.js'

/** These keys sort before those of the plain workload, so its scans do not see them. */
export const viewsPrefix = 'a-view'
/** The first view spans all shards and has a unique index. The second has a tag, and an index that is not unique. */
export const viewPrefixes = [`${viewsPrefix}-users/`, `${viewsPrefix}-{team}/`] as const
export const keysPerView = 8
/** Plain transactions also write one of the keys with this prefix, so that some need two phases. */
export const besideViewsPrefix = `${viewsPrefix}-beside/`

export const isKeyOfViews = (key: string): boolean =>
  [viewsPrefix, indexPrefix, totalsPrefix].some((prefix) => key.startsWith(prefix))

/** The releases of the application. `reformatted` has the results of `first`, and `changed` has others. */
export type Release = 'first' | 'reformatted' | 'changed'

export const plainCalls = ['plain-put', 'plain-increment', 'plain-batch', 'plain-txn', 'plain-transaction'] as const
export type IndexCall = (typeof plainCalls)[number] | 'plain-delete' | 'put' | 'delete' | 'build' | 'repair' | 'drop'

export interface PlannedIndexCall {
  readonly atUs: number
  readonly client: number
  readonly call: IndexCall
  readonly view: number
  readonly release: Release
  readonly key: number
  /** What the index lists the value by. */
  readonly number: number
  readonly timeoutMs: number
}

export interface IndexPlan {
  readonly indexCalls?: readonly PlannedIndexCall[]
}

export interface IndexMix {
  readonly count: number
  readonly calls: readonly IndexCall[]
  readonly releases: readonly Release[]
  /** The fewer numbers there are, the more writes and builds meet a duplicate. */
  readonly numbers: number
}

export interface WorkloadShape {
  readonly seed: number
  readonly clients: readonly number[]
  readonly faultyUs: number
  readonly electionTimeoutUs: number
}

export const everyIndexCall: readonly IndexCall[] = [
  ...plainCalls,
  ...(['plain-delete', 'put', 'put', 'put', 'put', 'delete', 'build', 'build', 'repair', 'drop'] as const),
]

/** Generates calls for a third of the runs. */
export function randomIndexCalls(shape: WorkloadShape): IndexPlan {
  const random = new SeededRandom(shape.seed, 'node index mix')
  if (!random.chance(1 / 3)) return {}
  return generateIndexCalls(shape, {
    count: random.pick([30, 80]),
    calls: everyIndexCall,
    releases: random.pick<readonly Release[]>([['first'], ['first', 'first', 'reformatted', 'changed']]),
    numbers: random.pick([12, 1000]),
  })
}

export function generateIndexCalls(
  { seed, clients, faultyUs, electionTimeoutUs }: WorkloadShape,
  mix: IndexMix,
): IndexPlan {
  const random = new SeededRandom(seed, 'node index calls')
  const indexCalls = Array.from({ length: mix.count }, () => ({
    atUs: random.integer(0, faultyUs),
    client: random.integer(0, clients.length - 1),
    call: random.pick(mix.calls),
    view: random.pick([0, 0, 1]),
    release: random.pick(mix.releases),
    key: random.integer(0, keysPerView - 1),
    number: random.integer(1, mix.numbers),
    timeoutMs: (electionTimeoutUs / 1000) * random.pick([1, 20, 20, 60]),
  }))
  indexCalls.sort((one, other) => one.atUs - other.atUs)
  return { indexCalls }
}
