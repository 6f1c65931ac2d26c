/**
 * The transactions of the model. The model is one synchronous map, so a commit validates and writes in a single step, and
 * needs no locks. A read's position is the store's revision.
 *
 * Invariant: an attempt is valid only if nothing that it read has been written since.
 */
import { fromLatin1 } from '../base/bytes.js'
import type { Runtime } from '../base/runtime.js'
import { pause } from '../base/waiting.js'
import type { StoreBackend } from '../kv/backend.js'
import type { LeaseHandle } from '../kv/calls/lease-handle.js'
import { copyScanOptions } from '../kv/calls/ranges.js'
import type { WaitOptions } from '../kv/kv.js'
import type { Turn, Turns } from '../kv/order/turns.js'
import type { AttemptFootprint, Committed, Conflict, Coordinator, Remaining } from '../kv/transactions/backend.js'
import { withResult } from '../kv/transactions/buffered-writes.js'
import type { WantedLifetime } from '../protocol/entries/expiry.js'
import { StepKind } from '../protocol/entries/transaction.js'
import { contains, type KeyWrite, keepExpiry, type TextRange } from '../protocol/keys/footprint.js'
import { type ModelLifetime, type ModelStore, modelKey } from './model-store.js'

const maxBackoffMs = 200
const maxTurnTicks = 50

export interface ModelTransactionOptions {
  readonly ranges: Pick<StoreBackend, 'scan' | 'count'>
  readonly store: ModelStore
  readonly runtime: Runtime
  readonly turns: Turns
  /** Runs `execute` at the store, through the simulated network. */
  readonly call: <Result>(kind: 'read' | 'write', options: WaitOptions, execute: () => Result) => Promise<Result>
  /** Like `call`, for a write that index guards may refuse. */
  readonly put: <Result>(
    puts: readonly Pick<KeyWrite, 'name' | 'viewLength'>[],
    options: WaitOptions,
    execute: () => Result,
  ) => Promise<Result>
  readonly resolveExpiry: (requested: WantedLifetime) => ModelLifetime | undefined
}

/** A turn ends after a number of ticks. With a timer, it would block the others for as long as the clock stands still. */
export function turnTimerOf(runtime: Runtime): StoreBackend['turnTimer'] {
  return {
    schedule(_delayMs, end) {
      let isCancelled = false
      const countDown = (ticks: number) => {
        if (!isCancelled) runtime.defer(() => (ticks === 0 ? end() : countDown(ticks - 1)))
      }
      countDown(maxTurnTicks)
      return () => {
        isCancelled = true
      }
    },
  }
}

export function modelCoordinator(options: ModelTransactionOptions, remaining: Remaining): Coordinator {
  const { ranges, store, runtime, turns, call } = options
  /** A scan is taken to begin at the call, which can only cause more conflicts than its true position. */
  const now = () => ({ group: 0, index: store.revision, shards: [0] })
  // If no time passes during an attempt, none is needed for the next. A clock that stands still then blocks nothing.
  let backoffMs = 0
  let turn: Turn | undefined
  return {
    start: () => null,
    read: (key) =>
      call('read', remaining(), () => ({
        entry: store.read(key),
        isPermanent: store.endsMs(key) === Number.POSITIVE_INFINITY,
        ...now(),
      })),
    scan: (range, onPage) => {
      onPage(now())
      return ranges.scan(copyScanOptions({ ...range, ...remaining() }))
    },
    count: (range, onPage) => {
      onPage(now())
      return ranges.count({ ...range, ...remaining() })
    },
    validate: (footprint) => call('read', remaining(), () => findConflict(store, footprint)),
    commit: async (footprint) => {
      for (const lease of new Set<LeaseHandle | undefined>(footprint.writes.map(({ lease }) => lease)))
        await lease?.attach(0, remaining())
      const puts = footprint.writes.filter(({ value }) => value !== null)
      return options.put(puts, remaining(), () => findConflict(store, footprint) ?? write(options, footprint))
    },
    awaitTurn: async (footprint, attemptMs) => {
      turn?.end()
      backoffMs = Math.min(2 * Math.max(backoffMs, attemptMs), maxBackoffMs)
      await pause(runtime, runtime.random() * backoffMs, remaining().signal)
      turn = turns.join(footprint)
      await turn.waiting
      turn.endAfter(attemptMs)
    },
    end: () => turn?.end(),
  }
}

function findConflict(store: ModelStore, { reads, ranges }: AttemptFootprint): Conflict | null {
  const observed: [TextRange, number][] = [
    ...reads.map(({ name, index }): [TextRange, number] => [{ gte: name, lt: `${name}\0` }, index]),
    ...ranges.map((range): [TextRange, number] => [range, range.pages[0]!.index]),
  ]
  for (const [range, revision] of observed) {
    const names = store.writesAfter(revision)?.map(({ key }) => modelKey(key))
    const name = names?.find((written) => contains(range, written))
    if (names === undefined || name !== undefined) return { name }
  }
  return null
}

function write({ store, resolveExpiry }: ModelTransactionOptions, footprint: AttemptFootprint): Conflict | Committed {
  const writes: KeyWrite[] = []
  for (const each of footprint.writes) {
    try {
      writes.push(withResult(each, store.read(fromLatin1(each.name))))
    } catch {
      return { name: each.name, isSumRefused: true }
    }
  }
  const expiries = writes
    .filter(({ value }) => value !== null)
    .map(({ name, expiry }) => (expiry === keepExpiry ? store.lifetimeOf(fromLatin1(name)) : resolveExpiry(expiry)))
  const steps = writes.map(({ name, value }) => {
    return { kind: value === null ? StepKind.delete : StepKind.put, key: fromLatin1(name), value, lifetime: undefined }
  })
  // The store asks for the expiry of each put in turn.
  const { revision } = store.transact({ wantsResults: false, compares: [], branches: [steps, []] }, {}, () =>
    expiries.shift(),
  )
  return { revision }
}
