/** Tests what a host takes on and writes while its simulated volume is short of space. */
import { expect } from 'chai'
import { Host, type HostOptions } from '../../../src/engine/host.js'
import type { Replica } from '../../../src/engine/replica.js'
import { ReplicaStateOwner } from '../../../src/engine/replica-loader.js'
import { SpaceKeeper } from '../../../src/engine/space/space-keeper.js'
import { Volume } from '../../../src/engine/space/volume.js'
import { invariant } from '../../../src/raft/invariant.js'
import { EntryKind } from '../../../src/raft/types.js'
import { SimulatedRuntime } from '../../../src/testing/simulated-runtime.js'

const kibibyte = 1024
const mebibyte = 1024 * kibibyte

/** The volume has 100 MiB, of which 30 MiB are its reserve. The log's floor is 512 KiB. */
function simulate(freeBytes: number, overrides: object = {}) {
  const runtime = new SimulatedRuntime({ seed: 1 })
  const disk = { totalBytes: 100 * mebibyte, freeBytes }
  const space = new SpaceKeeper(new Volume({ runtime, space: disk, measure: async () => disk }), 'data', [])
  space.start()
  const host = new Host({
    nodeId: 'a',
    runtime,
    directory: { space },
    messenger: { onMessage() {}, flush() {} },
    log: { write: async () => {}, tidy() {} },
    timers: { electionTimeoutMs: 1000, heartbeatIntervalMs: 100 },
    onStatus() {},
    onFailure: (error: unknown) => expect.fail(`${error}`),
    ...overrides,
  } as unknown as HostOptions)

  /** Adds a replica whose core has one entry to store. */
  function add(entryBytes: number, unflushedBytes = 0) {
    const entries = [{ kind: EntryKind.command, index: 1, term: 1, data: new Uint8Array(entryBytes) }]
    const works = [{ sequence: 1, hardState: null, reset: null, truncateFrom: null, entries }]
    const drain = () => ({ sendNow: [], sendAfterPersist: [], persist: works.pop() ?? null })
    const core = { role: 'leader', term: 1, leader: 'a', nextTickMs: Number.POSITIVE_INFINITY, drain, step() {} }
    const unused = { assertWritable() {}, settle() {}, reviewLogSize() {}, flushSoon() {}, planCompaction: () => null }
    const replica = { group: 1, term: 1, core, unflushedBytes, applies: 0, apply: () => replica.applies++, ...unused }
    host.add(replica as unknown as Replica)
    return replica as unknown as Replica & { applies: number }
  }
  return { runtime, space, host, add }
}

describe('a host that is short of disk space', () => {
  it('stops its replicas if the log finds a violated invariant while it gives back space', async () => {
    const failures: unknown[] = []
    const tidy = () => invariant(false, 'A segment is needed')
    const { runtime, add } = simulate(40 * mebibyte, {
      log: { write: async () => {}, tidy },
      onFailure: (error: unknown) => failures.push(error),
    })
    const calls: string[] = []
    Object.assign(add(0), { discardChanges: () => calls.push('discard'), stop: () => calls.push('stop') })
    await runtime.advance(3000)
    expect(calls).to.deep.equal(['discard', 'stop'])
    expect(failures).to.have.length(1)
    expect(failures[0]).to.include({ code: 'INVARIANT_VIOLATED' })
  })

  it('limits the proposals of one tick to a share of the free space, and admits more once they are stored', async () => {
    const { runtime, host, add } = simulate(40 * mebibyte)
    const replica = add(0)
    const propose = () => host.admitProposal(replica, 2 * mebibyte)
    expect([propose(), propose(), propose(), propose()]).to.deep.equal([true, true, true, false])
    await runtime.advance(10)
    expect(propose()).to.equal(true)
  })

  it('admits only small proposals of other groups while entries wait', async () => {
    const { runtime, host, add } = simulate(0)
    const replica = add(mebibyte)
    await runtime.advance(10)
    const other = { group: 2, term: 1 } as Replica
    expect(host.admitProposal(replica, 100)).to.equal(false)
    expect([host.admitProposal(other, 8 * kibibyte), host.admitProposal(other, 100)]).to.deep.equal([false, true])
  })

  it('refuses proposals while its log leaves all free space to the unflushed state', async () => {
    const { runtime, host, add } = simulate(20 * mebibyte)
    const replica = add(mebibyte, 10 * mebibyte)
    await runtime.advance(10)
    expect(host.admitProposal(replica, 100)).to.equal(false)
  })

  it('refuses proposals without a reserve only while the file system refuses a write', async () => {
    const { runtime, space, host } = simulate(0)
    space.volume.reserve = false
    const propose = () => host.admitProposal({ group: 1, term: 1 } as Replica, mebibyte)
    expect([propose(), propose()]).to.deep.equal([true, true])
    const write = () => Promise.reject(new Error('ENOSPC'))
    void space.whenRoom(() => 1, write, Boolean)
    await runtime.advance(10)
    expect(propose()).to.equal(false)
  })

  it('counts on a successor with little space only once it refuses proposals itself', async () => {
    const { runtime, host, add } = simulate(0)
    host.freeBytesOn = (node) => (node === 'tight' ? 400 * kibibyte : 0)
    expect([host.isTooFull('tight'), host.isTooFull('full')]).to.deep.equal([true, true])
    add(mebibyte)
    await runtime.advance(10)
    expect([host.isTooFull('tight'), host.isTooFull('full')]).to.deep.equal([false, true])
  })

  for (const isFlushWaiting of [false, true])
    it(`${isFlushWaiting ? 'leaves' : 'need not leave'} room for the next flush above the reserve if ${isFlushWaiting ? 'a' : 'no'} write waits`, async () => {
      const { runtime, space, host, add } = simulate(40 * mebibyte)
      const write = async () => {}
      if (isFlushWaiting) void space.whenRoom(() => 50 * mebibyte, write, Boolean)
      await runtime.advance(10)
      add(mebibyte, 20 * mebibyte)
      await runtime.advance(10)
      expect(host.logWrites).to.equal(isFlushWaiting ? 0 : 1)
    })

  it('lets an idle replica apply its backlog when its flush has ended', async () => {
    const { runtime, host, add } = simulate(40 * mebibyte)
    const replica = add(0)
    await runtime.advance(10)
    replica.applies = 0
    Object.assign(new ReplicaStateOwner(host, () => {}), { replica }).onFlushed()
    await runtime.advance(10)
    expect(replica.applies).to.equal(1)
  })
})
