/** Tests linearizable reads through ReadIndex (thesis §6.4) and their hazards. */
import { expect } from 'chai'
import { maxWaitingReads } from '../../../src/raft/leader/reads.js'
import { Cluster } from '../support/cluster.js'
import { only, Solo } from '../support/solo.js'

describe('raft reads', () => {
  it('get the commit index once a quorum has answered a heartbeat sent after them', () => {
    const leader = new Solo().leadAndReplicate()
    leader.read(1).read(2)
    const beats = only(leader.drain().sendNow, 'heartbeat')
    expect(
      beats.map(({ to }) => to),
      'one round for both, and as many as make a quorum',
    ).to.deep.equal(['n2'])
    expect(leader.core.dirty).to.equal(false)
    leader.replyToHeartbeat('n2', beats[0]!.round)
    expect(leader.drain().reads).to.deep.equal([
      { id: 1, index: 1 },
      { id: 2, index: 1 },
    ])
  })

  it('hazard D4.34: an answer to an earlier round confirms no later read, repeated or delayed', () => {
    const leader = new Solo().leadAndReplicate()
    leader.read(1)
    const first = only(leader.drain().sendNow, 'heartbeat')[0]!.round
    leader.replyToHeartbeat('n2', first)
    expect(leader.drain().reads).to.have.length(1)
    leader.read(1)
    const second = only(leader.drain().sendNow, 'heartbeat')[0]!.round
    expect(second).to.be.above(first)
    leader.replyToHeartbeat('n2', first).replyToHeartbeat('n3', first)
    expect(leader.drain().reads).to.deep.equal([])
    leader.replyToHeartbeat('n3', second)
    expect(leader.drain().reads).to.have.length(1)
  })

  it('hazard D4.34: a read that comes after the round was sent needs a round of its own', () => {
    const leader = new Solo().leadAndReplicate()
    leader.read(1)
    const { round } = only(leader.drain().sendNow, 'heartbeat')[0]!
    leader.read(2)
    leader.replyToHeartbeat('n2', round)
    expect(leader.drain().reads.map(({ id }) => id)).to.deep.equal([1])
  })

  it('a later round confirms the earlier ones, each with its own index', () => {
    const leader = new Solo().leadAndReplicate()
    leader.read(1)
    leader.drain()
    leader.propose('a')
    const [request] = only(leader.settle(), 'append-request')
    leader.accept(request!, 2)
    leader.read(2)
    const beats = only(leader.drain().sendNow, 'heartbeat')
    leader.replyToHeartbeat('n3', beats[0]!.round)
    expect(leader.drain().reads).to.deep.equal([
      { id: 1, index: 1 },
      { id: 2, index: 2 },
    ])
  })

  it('hazard D4.33: wait until an entry of the leader itself is committed', () => {
    const leader = new Solo({ terms: [1, 1] })
    const [request] = only(leader.lead(), 'append-request')
    leader.read(1)
    expect(leader.core.dirty).to.equal(false)
    expect(leader.drain().reads).to.deep.equal([])
    leader.replyToHeartbeat('n2').replyToHeartbeat('n3')
    expect(leader.drain().reads).to.deep.equal([])
    leader.accept(request!, 3)
    expect(leader.core.dirty).to.equal(true)
    const beats = only(leader.drain().sendNow, 'heartbeat')
    leader.replyToHeartbeat('n2', beats[0]!.round)
    expect(leader.drain().reads).to.deep.equal([{ id: 1, index: 3 }])
  })

  it('hazard D4.37: those that wait for that too long are rejected', () => {
    const leader = new Solo()
    leader.lead()
    leader.read(1)
    for (let passed = 0; passed < 90; passed += 10) leader.tick(10).replyToHeartbeat('n2').replyToHeartbeat('n3')
    expect(leader.drain().rejected).to.deep.equal([])
    leader.tick(10)
    expect(leader.drain().rejected).to.deep.equal([{ id: 1, reason: 'overloaded' }])
  })

  it('hazard D4.37: those whose heartbeats get no answer are rejected, though appends are answered', () => {
    const leader = new Solo().leadAndReplicate()
    leader.read(1)
    leader.settle()
    leader.tick(10).read(2)
    for (let passed = 10; passed < 100; passed += 10) {
      leader.propose('a')
      for (const request of only(leader.settle(), 'append-request'))
        leader.accept(request, request.previousIndex + request.entries.length)
      leader.tick(10)
    }
    expect(leader.drain().rejected).to.deep.equal([{ id: 1, reason: 'overloaded' }])
    expect(leader.core.role).to.equal('leader')
    leader.tick(10)
    expect(leader.drain().rejected).to.deep.equal([{ id: 2, reason: 'overloaded' }])
    leader.read(3)
    leader.replyToHeartbeat('n2', only(leader.drain().sendNow, 'heartbeat')[0]!.round)
    expect(leader.drain().reads).to.deep.equal([{ id: 3, index: leader.core.commitIndex }])
  })

  it('hazard D4.35: neither learners nor strangers nor the same follower twice confirm', () => {
    const leader = new Solo({ voters: ['n1', 'n2', 'n3', 'n4', 'n5'], learners: ['l1', 'l2'] }).leadAndReplicate()
    leader.read(1)
    const beats = only(leader.drain().sendNow, 'heartbeat')
    expect(beats.map(({ to }) => to)).to.deep.equal(['n2', 'n3'])
    const { round } = beats[0]!
    for (const from of ['l1', 'l2', 'n9', 'n2', 'n2']) leader.replyToHeartbeat(from, round)
    expect(leader.drain().reads).to.deep.equal([])
    leader.replyToHeartbeat('n5', round)
    expect(leader.drain().reads).to.have.length(1)
  })

  it('hazard D4.37: end with leadership, whatever they wait for', () => {
    const confirming = new Solo().leadAndReplicate()
    confirming.read(1)
    confirming.drain()
    confirming.read(2)
    confirming.heartbeat({ from: 'n3', term: 9 })
    expect(confirming.drain().rejected).to.deep.equal([
      { id: 1, reason: 'not-leader' },
      { id: 2, reason: 'not-leader' },
    ])
    const silent = new Solo().leadAndReplicate()
    silent.read(1)
    for (let passed = 0; passed < 120; passed += 10) silent.tick(10).settle()
    expect(silent.outputs.flatMap(({ rejected }) => rejected)).to.deep.equal([{ id: 1, reason: 'not-leader' }])
    const follower = new Solo().read(3)
    expect(follower.drain().rejected).to.deep.equal([{ id: 3, reason: 'not-leader' }])
  })

  it('hazard D4.34: answers to an earlier leadership do not confirm reads of a later one', () => {
    const leader = new Solo().leadAndReplicate()
    leader.read(1)
    const { round, term } = only(leader.drain().sendNow, 'heartbeat')[0]!
    leader.heartbeat({ from: 'n3', term: 2 })
    leader.settle()
    leader.tick(1000).leadAndReplicate()
    leader.read(2)
    const beats = only(leader.drain().sendNow, 'heartbeat')
    expect(beats[0]!.round, 'rounds only rise').to.be.above(round)
    for (const from of ['n2', 'n3'])
      leader.message({ type: 'heartbeat-reply', from, to: 'n1', term, round: beats[0]!.round })
    expect(leader.drain().reads).to.deep.equal([])
  })

  describe('with the assent of the member that asks', () => {
    const n2 = { from: 'n2', term: 1 }
    const answered = (leader: Solo) => leader.drain().reads.map(({ id }) => id)

    it('get the commit index at once in a group of three, and nobody else is asked', () => {
      const leader = new Solo().leadAndReplicate()
      const output = leader.read(1, n2).drain()
      expect([output.reads, output.sendNow]).to.deep.equal([[{ id: 1, index: 1 }], []])
    })

    it('hazard D4.34: one that knows another term, later or earlier, says nothing', () => {
      const leader = new Solo({ terms: [1, 2] }).leadAndReplicate()
      const { term } = leader.core
      for (const other of [term - 1, term + 1]) leader.read(other, { from: 'n2', term: other })
      expect(answered(leader)).to.deep.equal([])
      expect(answered(leader.read(9, { from: 'n2', term }))).to.deep.equal([9])
    })

    it('hazard D4.35: learners, strangers, earlier lives and the leader itself do not count', () => {
      const leader = new Solo({ learners: ['l1'] }).leadAndReplicate()
      for (const from of ['l1', 'n9', 'n2#7', 'n1']) leader.read(1, { from, term: 1 })
      expect(answered(leader)).to.deep.equal([])
    })

    it('hazard D4.35: two of five are no majority, nor are they one of two majorities', () => {
      expect(
        answered(new Solo({ voters: ['n1', 'n2', 'n3', 'n4', 'n5'] }).leadAndReplicate().read(1, n2)),
      ).to.deep.equal([])
      const leader = new Solo().leadAndReplicate()
      leader.core.step({ type: 'configure', id: 9, voters: ['n1', 'n6', 'n7'], learners: [] })
      expect(answered(leader.read(1, n2))).to.deep.equal([])
    })

    it('hazard D4.33: wait all the same until an entry of the leader itself is committed', () => {
      const leader = new Solo()
      leader.lead()
      expect(answered(leader.read(1, n2))).to.deep.equal([])
    })

    it('are refused where nobody leads', () => {
      expect(new Solo().read(1, n2).drain().rejected).to.deep.equal([{ id: 1, reason: 'not-leader' }])
    })
  })

  it('are given at once where there is nobody to ask, but not before the first entry is committed', () => {
    const solo = new Solo({ voters: ['n1'], learners: ['n2'] })
    solo.tick(0).drain()
    solo.persist()
    solo.read(1)
    expect(solo.drain().reads).to.deep.equal([])
    solo.persist()
    const output = solo.drain()
    expect(output.reads).to.deep.equal([{ id: 1, index: 1 }])
    expect(output.sendNow).to.deep.equal([])
  })

  it('hazard p10: a stall of the host between a read and its drain is no wait of the read: it gets its round, and the time for an answer', () => {
    const leader = new Solo().leadAndReplicate()
    leader.read(1)
    for (let passedMs = 0; passedMs < 150; passedMs += 50) leader.tick(50).replyToHeartbeat('n2', 0)
    const { rejected, sendNow } = leader.drain()
    expect(rejected).to.deep.equal([])
    leader.tick(10)
    expect(leader.drain().rejected).to.deep.equal([])
    leader.replyToHeartbeat('n2', only(sendNow, 'heartbeat').at(-1)!.round)
    expect(leader.drain().reads).to.deep.equal([{ id: 1, index: 1 }])
  })

  it('a lost answer costs a tenth of a heartbeat interval: then everybody is asked, and whoever answered is asked first from then on', () => {
    const leader = new Solo().leadAndReplicate()
    leader.read(1)
    const [first] = only(leader.drain().sendNow, 'heartbeat')
    expect(first!.to).to.equal('n2')
    expect(leader.core.nextTickMs - leader.nowMs).to.equal(1)
    const all = only(leader.tick(1).drain().sendNow, 'heartbeat')
    expect(all.map(({ to, round }) => [to, round])).to.deep.equal(['n2', 'n3'].map((to) => [to, first!.round]))
    leader.replyToHeartbeat('n3', first!.round)
    expect(leader.drain().reads).to.have.length(1)
    leader.read(2)
    expect(only(leader.drain().sendNow, 'heartbeat').map(({ to }) => to)).to.deep.equal(['n3'])
    // Reads that have waited only briefly are not rejected.
    leader.replyToHeartbeat('n3', first!.round + 1)
    leader.read(3)
    leader.tick(0.5).drain()
    leader.tick(0.5)
    expect(only(leader.drain().sendNow, 'heartbeat')).to.deep.equal([])
  })

  it('when that is lost too a heartbeat asks again', () => {
    const leader = new Solo().leadAndReplicate()
    leader.read(1)
    const { round } = only(leader.drain().sendNow, 'heartbeat')[0]!
    const [again] = only(leader.tick(10).drain().sendNow, 'heartbeat')
    expect(again!.round, 'a later round, which confirms the earlier one too').to.be.above(round)
    leader.replyToHeartbeat('n2', again!.round)
    expect(leader.drain().reads).to.have.length(1)
  })

  it('hazard D4.37: no more wait than may, and room returns', () => {
    const leader = new Solo().leadAndReplicate()
    for (let id = 0; id <= maxWaitingReads; id++) leader.read(id)
    const output = leader.drain()
    expect(output.rejected).to.deep.equal([{ id: maxWaitingReads, reason: 'overloaded' }])
    leader.replyToHeartbeat('n2', only(output.sendNow, 'heartbeat')[0]!.round)
    expect(leader.drain().reads).to.have.length(maxWaitingReads)
    leader.read(7)
    const { sendNow, rejected } = leader.drain()
    expect(rejected).to.deep.equal([])
    leader.replyToHeartbeat('n2', only(sendNow, 'heartbeat')[0]!.round)
    expect(leader.drain().reads).to.deep.equal([{ id: 7, index: 1 }])
    for (let id = 0; id < 10; id++) leader.read(id)
    leader.heartbeat({ from: 'n2', term: 5 })
    expect(leader.drain().rejected).to.have.length(10)
  })

  it('hazard D4.36: a leader that was cut off and paused gives no index for a read, and a new one knows all writes', () => {
    const cluster = new Cluster({ voters: 3 })
    cluster.elect('n1')
    cluster.isolate('n1')
    const stale = cluster.read('n1')
    cluster.until(() => cluster.up.some(({ id, core }) => id !== 'n1' && core.role === 'leader'), 'another leader')
    const fresh = cluster.up.find(({ id, core }) => id !== 'n1' && core.role === 'leader')!
    const proposal = cluster.propose(fresh.id, 'newer')
    cluster.until(() => fresh.commands.includes('newer'), 'committed')
    const read = cluster.read(fresh.id)
    cluster.until(() => cluster.results.has(read), 'read confirmed')
    expect(cluster.results.get(read)).to.be.at.least(cluster.results.get(proposal) as number)
    cluster.heal()
    cluster.until(() => cluster.results.has(stale), 'the stale read ends')
    expect(cluster.results.get(stale)).to.equal('not-leader')
  })
})
