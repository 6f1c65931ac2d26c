/**
 * The transactions of a plan: short programs for `kv.transaction()`, as plain JSON.
 *
 * Invariants:
 * 1. The last write of a program stores a value that no other attempt stores, which identifies its commit in the log.
 * 2. Lists only grow, and only transfers write accounts, whose balances therefore sum to 0.
 * 3. The keys of lists, accounts and counters sort before the workload's, so its scans never see them.
 * 4. Only sums write counters.
 */
import { SeededRandom } from '../../src/testing/seeded-random.js'
import { keyName, keyNumbers } from './keys.js'
import type { PlannedFault, PlannedOperation } from './planned-events.js'

export const listPrefix = 'a-list/'
export const accountPrefix = 'a-bank/'
export const counterPrefix = 'a-counter/'

export type ProgramStep =
  | { readonly kind: 'get'; readonly keys: readonly string[] }
  | {
      readonly kind: 'scan' | 'count'
      readonly prefix: string
      readonly limit: number | null
      readonly reverse: boolean
      readonly pageEntries: number
    }
  | { readonly kind: 'put' | 'delete' | 'increment' | 'append'; readonly key: string }
  | { readonly kind: 'sum'; readonly key: string; readonly amount: number }
  /** A null amount empties `from`. An empty account is deleted, so that keys come and go. */
  | { readonly kind: 'transfer'; readonly from: string; readonly to: string; readonly amount: number | null }

/**
 * `plain-list` reads or appends to one list with `get` or `update`, outside any transaction. `audit` reads all
 * accounts, and `balance` reads one. `mixed` uses the keys of the plain workload. `counters` adds to counters, and
 * sometimes reads them.
 */
export type ProgramKind = 'lists' | 'plain-list' | 'transfer' | 'audit' | 'balance' | 'mixed' | 'counters'

export interface PlannedTransaction {
  readonly atUs: number
  readonly client: number
  readonly kind: ProgramKind
  readonly steps: readonly ProgramStep[]
  /** The expiry of the keys that `put` writes. */
  readonly lifetime: PlannedOperation['lifetime']
  /** A key that is read before the call, and must keep its revision. */
  readonly fence: string | null
  /** Whether the function ends with an exception. */
  readonly throws: boolean
  /** The pause after each step. */
  readonly pauseMs: number
  readonly timeoutMs: number
  readonly abortAfterMs: number | null
  /** A fault that strikes the caller's node, `atUs` after it sends the named step of a commit in two phases. */
  readonly fault: (PlannedFault & { readonly step: 'prepare' | 'commit' | 'resolve' }) | null
}

/** The composition of a plan's transactions. */
export interface TransactionMix {
  readonly count: number
  readonly kinds: readonly ProgramKind[]
  /** The number of accounts, and of the lists that are in use at one time. */
  readonly keys: number
  readonly lifetimes: readonly PlannedOperation['lifetime']['kind'][]
  /** Each call picks its pause from these, in election timeouts. */
  readonly pauses: readonly number[]
  /** The share of calls that scan or count. */
  readonly scanShare: number
  /** The share of calls whose node is killed, paused or isolated while they commit. */
  readonly faultShare: number
  /** The share of calls with a short deadline or an abort. */
  readonly impatientShare: number
  /** How many calls one client starts at the same time. Default: 1. */
  readonly burst?: number
}

export interface TransactionShape {
  readonly seed: number
  readonly clients: readonly number[]
  /** The number of the workload's untagged keys. */
  readonly keys: number
  readonly faultyUs: number
  readonly electionTimeoutUs: number
}

/** New lists come into use this many times in a run, because only an absent list can be a phantom. */
const listGenerations = 5
/** A stall of this length outlasts the delay after which leaders recover a transaction. */
const longStallUs = 2_000_000

/** Generates transactions for three fifths of the runs. */
export function randomTransactions(shape: TransactionShape): PlannedTransaction[] {
  const random = new SeededRandom(shape.seed, 'node transaction mix')
  const families = [
    ['lists', 'lists', 'plain-list'],
    ['transfer', 'transfer', 'audit', 'balance'],
    ['mixed', 'mixed', 'mixed'],
  ] as const
  const mix: TransactionMix = {
    count: random.pick([0, 0, 30, 80, 150]),
    kinds: random.shuffle(families).slice(random.integer(0, 2)).flat(),
    keys: random.pick([2, 4, 8]),
    lifetimes: random.chance(0.5) ? ['for-ever'] : ['for-ever', 'limited', 'held', 'revoked'],
    pauses: [0, 0, 0, 0.05, 0.3],
    scanShare: random.pick([0, 0.1, 0.4]),
    faultShare: random.pick([0, 0.05, 0.15]),
    impatientShare: random.pick([0, 0.1, 0.3]),
    burst: random.pick([1, 1, 6, 30]),
  }
  const counters: TransactionMix = { ...mix, count: random.pick([0, mix.count / 2]), kinds: ['counters'] }
  return [...generateTransactions(shape, mix), ...generateTransactions(shape, counters, 'node counters')].sort(byTime)
}

const byTime = (one: PlannedTransaction, other: PlannedTransaction) => one.atUs - other.atUs

export function generateTransactions(
  shape: TransactionShape,
  mix: TransactionMix,
  stream = 'node transactions',
): PlannedTransaction[] {
  const { seed, clients, faultyUs, electionTimeoutUs } = shape
  const random = new SeededRandom(seed, stream)
  const electionTimeoutMs = electionTimeoutUs / 1000
  const generateFault = (): PlannedTransaction['fault'] => {
    const kind = random.pick(['crash-at-operation', 'kill', 'kill', 'pause', 'isolate'] as const)
    return {
      kind,
      node: 0,
      group: 0,
      amount: random.integer(1, 4),
      step: random.pick(['prepare', 'commit', 'resolve'] as const),
      atUs: kind === 'crash-at-operation' ? 0 : random.exponential(random.pick([0, 100, 2000])),
      durationUs: 1 + random.exponential(kind === 'pause' || kind === 'isolate' ? longStallUs : electionTimeoutUs),
    }
  }
  let [atUs, client] = [0, 0]
  return Array.from({ length: mix.count }, (_, number): PlannedTransaction => {
    const beginsBurst = number % (mix.burst ?? 1) === 0
    if (beginsBurst) atUs = random.integer(0, faultyUs)
    const kind = random.pick(mix.kinds)
    const generation = Math.floor((atUs / faultyUs) * listGenerations)
    const impatience = random.chance(mix.impatientShare) ? random.pick(['deadline', 'abort']) : null
    const patienceMs = 1 + random.between(0, electionTimeoutMs * random.pick([0.1, 0.5, 4]))
    if (beginsBurst) client = random.integer(0, clients.length - 1)
    return {
      atUs,
      kind,
      client,
      steps: generateProgram(random, kind, mix, shape.keys, generation),
      lifetime: {
        kind: random.pick(mix.lifetimes),
        ttlMs: Math.max(electionTimeoutMs * random.pick([0.5, 2, 8]), 100),
      },
      fence: kind === 'mixed' && random.chance(0.15) ? keyName(random.integer(0, shape.keys - 1)) : null,
      throws: random.chance(0.05),
      pauseMs: random.pick(mix.pauses) * electionTimeoutMs,
      timeoutMs: impatience === 'deadline' ? patienceMs : electionTimeoutMs * random.pick([20, 60]),
      abortAfterMs: impatience === 'abort' ? patienceMs : null,
      fault: random.chance(mix.faultShare) ? generateFault() : null,
    }
  }).sort(byTime)
}

function generateProgram(
  random: SeededRandom,
  kind: ProgramKind,
  mix: TransactionMix,
  plainKeys: number,
  generation: number,
): ProgramStep[] {
  const keysWith = (prefix: string) => random.shuffle(Array.from({ length: mix.keys }, (_, at) => `${prefix}${at}`))
  const get = (...keys: string[]): ProgramStep => ({ kind: 'get', keys })
  const range = (prefix: string, kind: 'scan' | 'count' = 'scan', limit: number | null = null): ProgramStep => ({
    kind,
    prefix,
    limit,
    reverse: random.chance(0.3),
    pageEntries: random.pick([1, 2, 100]),
  })
  const some = (generate: () => ProgramStep) => Array.from({ length: random.integer(1, 4) }, generate)
  const withScan = (steps: ProgramStep[], scan: ProgramStep) =>
    random.chance(mix.scanShare) ? steps.toSpliced(random.integer(0, steps.length), 0, scan) : steps
  const lists = keysWith(`${listPrefix}${generation}/`)
  const accounts = keysWith(accountPrefix)
  const listStep = (): ProgramStep =>
    random.chance(0.5) ? get(random.pick(lists)) : { kind: 'append', key: random.pick(lists) }
  switch (kind) {
    case 'plain-list':
      return [listStep()]
    case 'lists':
      return withScan(some(listStep), range(`${listPrefix}${generation}/`))
    case 'transfer':
      return [{ kind, from: accounts[0]!, to: accounts[1]!, amount: random.pick([null, null, random.integer(1, 9)]) }]
    case 'balance':
      return [get(accounts[0]!)]
    case 'audit':
      if (random.chance(mix.scanShare)) return [range(accountPrefix)]
      return random.chance(0.5) ? [get(...accounts)] : accounts.map((key) => get(key))
    case 'counters': {
      const counters = keysWith(counterPrefix)
      const steps = some(() => {
        const key = random.pick(counters)
        return random.chance(0.15) ? get(key) : { kind: 'sum', key, amount: random.integer(-9, 9) }
      })
      return [...withScan(steps, range(counterPrefix)), { kind: 'put', key: `a-receipt/${random.integer(0, 99)}` }]
    }
    case 'mixed': {
      const names = keyNumbers(plainKeys).map(keyName)
      const key = () => (random.chance(0.6) ? names[random.integer(0, plainKeys - 1)]! : random.pick(names))
      const steps = some(() => {
        const kind = random.pick(['get', 'get', 'get', 'put', 'put', 'delete', 'delete', 'increment'] as const)
        if (kind === 'get') return get(key(), key())
        return { kind, key: kind === 'increment' ? names.at(-1)! : key() }
      })
      const lastWrite = steps.findLast((step) => step.kind !== 'get')
      if (lastWrite !== undefined && lastWrite.kind !== 'put') steps.push({ kind: 'put', key: key() })
      const prefix = random.pick(['key-', 'key-', 'key-1', '{tag-1}', '{tag-'])
      return withScan(steps, range(prefix, random.pick(['scan', 'count'] as const), random.pick([null, null, 1, 3])))
    }
    default:
      return kind satisfies never
  }
}
