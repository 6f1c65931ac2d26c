/** Tests how a replica handles its core's output, with a fake core, state store and state machine. */
import { expect } from 'chai'
import { systemRuntime } from '../../src/base/runtime.js'
import { Replica, type ReplicaOptions } from '../../src/engine/replica.js'
import { EntryKind, type Output } from '../../src/raft/types.js'

const nothing = { fetch: [], accepted: [], reads: [], configured: [], transferred: [], rejected: [], install: null }

describe('Replica', () => {
  /** Returns whether a replica applies a committed entry. */
  function applies(role: string, state: object, awaitsSpace: boolean): boolean {
    const entries = (index: number) => [{ kind: EntryKind.noop, index, term: 1 }]
    const core = { role, commitIndex: 6, step() {}, entries }
    const advance = (index: number) => Object.assign(store, { appliedIndex: index })
    const store: object = { appliedIndex: 5, ...state, flushIfDue() {}, advance }
    const machine = { watches: { wake() {} }, moves: { wake() {} }, locks: { wake() {} } }
    const host = { awaitsSpace, fail: (_: unknown, error: unknown) => expect.fail(`${error}`) }
    const rest = { group: 1, runtime: systemRuntime, repairs: { states: new Map() }, host }
    const replica = new Replica({ ...rest, core, store, machine } as unknown as ReplicaOptions)
    replica.apply(Number.POSITIVE_INFINITY)
    return replica.appliedIndex === 6
  }

  it('applies entries while its flush awaits the log only if the log has no space', () => {
    expect(applies('leader', { awaitsLog: true }, false)).to.equal(false)
    expect(applies('leader', { awaitsLog: true }, true)).to.equal(true)
  })

  it('exceeds the limit of unflushed changes behind a flush without space only as the leader', () => {
    expect(applies('leader', { hasTooManyChanges: true }, true)).to.equal(true)
    expect(applies('follower', { hasTooManyChanges: true }, true)).to.equal(false)
    expect(applies('follower', { hasTooManyChanges: false }, true)).to.equal(true)
  })

  it('serves each read as soon as its index is applied, even if reads are confirmed out of order', () => {
    const core = {
      role: 'leader',
      commitIndex: 5,
      step() {},
      entries: (first: number) => (first <= core.commitIndex ? [{ kind: EntryKind.noop, index: first, term: 1 }] : []),
    }
    const store = {
      appliedIndex: 5,
      flushIfDue() {},
      advance(index: number) {
        store.appliedIndex = index
      },
    }
    const machine = { watches: { size: 0, wake() {} }, moves: { wake() {}, end() {} }, locks: { wake() {} } }
    const rest = {
      group: 1,
      member: 'a',
      incarnation: 0,
      runtime: systemRuntime,
      repairs: { states: new Map() },
      host: { wake() {}, fail: (_: unknown, error: unknown) => expect.fail(`${error}`) },
    }
    const replica = new Replica({ ...rest, core, store, machine } as unknown as ReplicaOptions)
    const answered: string[] = []
    for (const name of ['first', 'second', 'third'])
      replica.awaitReadable((refusal, index) => answered.push(`${name} ${refusal ?? index}`))
    // The second brought an assent, and is confirmed at once; the first has to wait for a heartbeat's answer.
    for (const [id, index] of [
      [2, 8],
      [1, 6],
      [3, 8],
    ] as const) {
      replica.settle({ ...nothing, reads: [{ id, index }] } as unknown as Output)
    }
    const seen: [number, string[]][] = []
    for (const index of [6, 7, 8]) {
      core.commitIndex = index
      replica.apply()
      seen.push([index, answered.splice(0)])
    }
    expect(seen).to.deep.equal([
      [6, ['first 6']],
      [7, []],
      [8, ['second 8', 'third 8']],
    ])
  })
})
