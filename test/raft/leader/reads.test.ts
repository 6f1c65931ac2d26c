/** Tests linearizable reads through ReadIndex (thesis §6.4) and their hazards. */
import { expect } from 'chai'
import { maxWaitingReads } from '../../../src/raft/leader/reads.js'
import { Cluster } from '../support/cluster.js'
import { only, Solo } from '../support/solo.js'

describe('raft reads', () => {
  it('get the commit index once a quorum has acknowledged a heartbeat sent after them', () => {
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

  it('hazard D4.34: are not confirmed by a duplicate or delayed reply to an earlier round', () => {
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

  it('hazard D4.34: need a new round if they arrive after the current one was sent', () => {
    const leader = new Solo().leadAndReplicate()
    leader.read(1)
    const { round } = only(leader.drain().sendNow, 'heartbeat')[0]!
    leader.read(2)
    leader.replyToHeartbeat('n2', round)
    expect(leader.drain().reads.map(({ id }) => id)).to.deep.equal([1])
  })

  it('are confirmed by a later round, each with its own index', () => {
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

  it('hazard D4.33: wait until an entry of the current term is committed', () => {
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

  it('hazard D4.37: are rejected if no entry of the current term commits in time', () => {
    const leader = new Solo()
    leader.lead()
    leader.read(1)
    for (let passed = 0; passed < 90; passed += 10) leader.tick(10).replyToHeartbeat('n2').replyToHeartbeat('n3')
    expect(leader.drain().rejected).to.deep.equal([])
    leader.tick(10)
    expect(leader.drain().rejected).to.deep.equal([{ id: 1, reason: 'overloaded' }])
  })

  it('hazard D4.37: are rejected if heartbeats get no replies, even though appends do', () => {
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

  it('hazard D4.35: are not confirmed by learners, non-members or duplicate replies', () => {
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

  it('hazard D4.37: are rejected when the leader steps down, whatever they are waiting for', () => {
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

  it('hazard D4.34: are not confirmed by replies to an earlier leadership', () => {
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

  describe('with the assent of the requesting member', () => {
    const n2 = { from: 'n2', term: 1 }
    const answered = (leader: Solo) => leader.drain().reads.map(({ id }) => id)

    it('get the commit index immediately in a group of three, without a heartbeat round', () => {
      const leader = new Solo().leadAndReplicate()
      const output = leader.read(1, n2).drain()
      expect([output.reads, output.sendNow]).to.deep.equal([[{ id: 1, index: 1 }], []])
    })

    it('hazard D4.34: ignore an assent from an earlier or later term', () => {
      const leader = new Solo({ terms: [1, 2] }).leadAndReplicate()
      const { term } = leader.core
      for (const other of [term - 1, term + 1]) leader.read(other, { from: 'n2', term: other })
      expect(answered(leader)).to.deep.equal([])
      expect(answered(leader.read(9, { from: 'n2', term }))).to.deep.equal([9])
    })

    it('hazard D4.35: ignore the assent of learners, non-members, old incarnations and the leader itself', () => {
      const leader = new Solo({ learners: ['l1'] }).leadAndReplicate()
      for (const from of ['l1', 'n9', 'n2#7', 'n1']) leader.read(1, { from, term: 1 })
      expect(answered(leader)).to.deep.equal([])
    })

    it('hazard D4.35: still need a round with five voters or in a joint configuration', () => {
      expect(
        answered(new Solo({ voters: ['n1', 'n2', 'n3', 'n4', 'n5'] }).leadAndReplicate().read(1, n2)),
      ).to.deep.equal([])
      const leader = new Solo().leadAndReplicate()
      leader.core.step({ type: 'configure', id: 9, voters: ['n1', 'n6', 'n7'], learners: [] })
      expect(answered(leader.read(1, n2))).to.deep.equal([])
    })

    it('hazard D4.33: still wait until an entry of the current term is committed', () => {
      const leader = new Solo()
      leader.lead()
      expect(answered(leader.read(1, n2))).to.deep.equal([])
    })

    it('are refused by a replica that is not the leader', () => {
      expect(new Solo().read(1, n2).drain().rejected).to.deep.equal([{ id: 1, reason: 'not-leader' }])
    })
  })

  it('are confirmed immediately by a single voter, once its first entry is committed', () => {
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

  it('hazard p10: do not time out because the host stalled before their round was sent', () => {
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

  it('go to all followers after a tenth of a heartbeat interval, and then prefer the one that replied', () => {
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

  it('are confirmed by the next regular heartbeat if their round is lost', () => {
    const leader = new Solo().leadAndReplicate()
    leader.read(1)
    const { round } = only(leader.drain().sendNow, 'heartbeat')[0]!
    const [again] = only(leader.tick(10).drain().sendNow, 'heartbeat')
    expect(again!.round, 'a later round, which confirms the earlier one too').to.be.above(round)
    leader.replyToHeartbeat('n2', again!.round)
    expect(leader.drain().reads).to.have.length(1)
  })

  it('hazard D4.37: are rejected as overloaded while too many wait, and accepted again afterwards', () => {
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

  it('hazard D4.36: get no index from a partitioned and paused leader, and see all writes on the new one', () => {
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
