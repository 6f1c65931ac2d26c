/** Tests membership changes and joint consensus (Raft paper §6, thesis chapter 4). */
import { expect } from 'chai'
import { encodeConfiguration } from '../../src/raft/message-codec.js'
import { type Configuration, EntryKind } from '../../src/raft/types.js'
import { Cluster, type ClusterOptions } from './support/cluster.js'
import { only, Solo } from './support/solo.js'

const plain = (voters: readonly string[], learners: readonly string[] = []): Configuration => ({
  voters,
  learners,
  votersOutgoing: [],
})

function led(options: Partial<ClusterOptions> = {}): Cluster {
  const cluster = new Cluster({ voters: 3, ...options })
  cluster.elect('n1')
  cluster.advance(20)
  return cluster
}

/** Every member agrees on a configuration that is committed. */
function settled(cluster: Cluster, expected: Configuration): void {
  const members = [...expected.voters, ...expected.learners]
  cluster.until(
    () => members.every((id) => cluster.get(id).appliedIndex === cluster.core(members[0]!).lastIndex),
    `all of ${members} hold and apply all`,
  )
  for (const id of members) expect(cluster.core(id).configuration, id).to.deep.equal(expected)
}

describe('raft membership', () => {
  describe('a change of learners only', () => {
    it('is one entry, which takes effect when appended and completes when committed', () => {
      const cluster = led({ joiners: 1 })
      const before = cluster.core('n1').lastIndex
      const request = cluster.configure('n1', ['n1', 'n2', 'n3'], ['n4'])
      expect(cluster.core('n1').configuration).to.deep.equal(plain(['n1', 'n2', 'n3'], ['n4']))
      expect(cluster.results.has(request), 'not committed yet').to.equal(false)
      cluster.until(() => cluster.results.get(request) === 'done', 'committed')
      expect(cluster.core('n1').lastIndex).to.equal(before + 1)
      settled(cluster, plain(['n1', 'n2', 'n3'], ['n4']))
    })

    it('hazard D4.35 D5.43: a learner counts towards no quorum for entries, reads or leases', () => {
      const cluster = led({ voters: 3, learners: 2 })
      cluster.until(
        () =>
          cluster
            .core('n1')
            .progress()
            .every(({ matchIndex }) => matchIndex === 1),
        'all caught up',
      )
      cluster.isolate('n2', 'n3')
      const { commitIndex } = cluster.core('n1')
      cluster.propose('n1', 'only learners hold it')
      const [read, lease] = [cluster.read('n1'), cluster.read('n1', true)]
      expect(cluster.results.get(lease), 'the lease of the quorum before holds').to.equal(commitIndex)
      cluster.advance(80)
      expect(cluster.core('n1').progressOf('n4')!.matchIndex).to.equal(cluster.core('n1').lastIndex)
      expect(cluster.core('n1').commitIndex).to.equal(commitIndex)
      const late = cluster.read('n1', true)
      cluster.advance(10)
      expect([cluster.results.has(read), cluster.results.has(late)]).to.deep.equal([false, false])
      cluster.until(() => cluster.core('n1').role === 'follower', 'check-quorum, in spite of the learners')
    })

    it('hazard D3.26: a learner never campaigns, but votes on request', () => {
      const solo = new Solo({ voters: ['n2', 'n3'], learners: ['n1'] })
      solo.tick(10_000)
      expect(solo.core.role).to.equal('follower')
      solo.message({
        type: 'vote-request',
        from: 'n2',
        to: 'n1',
        term: 7,
        lastIndex: 0,
        lastTerm: 0,
        sequence: 1,
        transfer: false,
      })
      expect(only(solo.settle(), 'vote-reply')[0], 'it may be a voter already (hazard D3.27)').to.include({
        granted: true,
      })
    })
  })

  describe('a change of voters', () => {
    const changes: [string, number, string[], string[], number][] = [
      ['adds a voter', 3, ['n1', 'n2', 'n3', 'n4'], [], 1],
      ['promotes and demotes at once', 3, ['n1', 'n2', 'n4'], ['n3'], 1],
      ['removes two of four', 4, ['n1', 'n2'], [], 0],
      ['replaces all followers', 3, ['n1', 'n4', 'n5'], [], 2],
      ['shrinks to one voter', 3, ['n1'], [], 0],
      ['grows from one voter to three', 1, ['n1', 'n2', 'n3'], [], 2],
      ['replaces the leader and all others', 3, ['n4', 'n5', 'n6'], [], 3],
      ['demotes the leader', 3, ['n2', 'n3'], ['n1'], 0],
    ]
    for (const [what, voters, target, learners, joiners] of changes) {
      it(`${what}: enters and leaves a joint configuration while writes continue`, () => {
        const cluster = led({ voters, joiners })
        const outgoing = [...cluster.core('n1').configuration.voters]
        cluster.propose('n1', 'before')
        cluster.advance(20)
        const request = cluster.configure('n1', target, learners)
        expect(cluster.core('n1').configuration).to.deep.equal({ voters: target, learners, votersOutgoing: outgoing })
        cluster.until(() => cluster.results.get(request) === 'done', 'done')
        settled(cluster, plain(target, learners))
        cluster.until(() => cluster.leader !== undefined && target.includes(cluster.leader.id), 'a voter leads')
        const leader = cluster.leader!
        cluster.until(() => leader.core.commitIndex === leader.core.lastIndex, 'committed in its term')
        cluster.propose(leader.id, 'after')
        cluster.until(
          () => [...target, ...learners].every((id) => cluster.get(id).commands.join() === 'before,after'),
          'all apply it',
        )
      })
    }

    it('hazard D2.15: commits nothing with only one majority of the joint configuration', () => {
      const cluster = led({ joiners: 3 })
      // The new voters will receive the joint entry, but the leader is the only old voter that has it.
      cluster.partition(['n1', 'n4', 'n5', 'n6'], ['n2', 'n3'])
      cluster.configure('n1', ['n4', 'n5', 'n6'], ['n1'])
      const index = cluster.core('n1').lastIndex
      cluster.advance(40)
      expect(['n4', 'n5', 'n6'].map((id) => cluster.core('n1').progressOf(id)!.matchIndex)).to.deep.equal([
        index,
        index,
        index,
      ])
      expect(cluster.core('n1').commitIndex).to.be.below(index)
      cluster.heal()
      cluster.until(() => cluster.core('n4').configuration.votersOutgoing.length === 0, 'with both it does')
    })

    it('hazard D5.43: stays incomplete without the new majority, and is undone by a leader of the old one', () => {
      const cluster = led({ joiners: 2 })
      cluster.partition(['n1'], ['n2', 'n3'])
      const request = cluster.configure('n1', ['n1', 'n4', 'n5'])
      cluster.until(() => cluster.core('n1').role === 'follower', 'check-quorum over both majorities')
      expect(cluster.results.get(request)).to.equal('lost')
      cluster.until(() => cluster.leader !== undefined, 'the others elect one')
      cluster.heal()
      cluster.until(() => cluster.core('n1').leader === cluster.leader?.id, 'n1 follows')
      settled(cluster, plain(['n1', 'n2', 'n3']))
    })
  })

  describe('one change at a time', () => {
    it('hazard D5.39: refuses a change until an entry of the current term commits, and during another change', () => {
      const solo = new Solo()
      solo.lead()
      const ask = (id: number, voters: string[], learners: string[] = []) => {
        solo.core.step({ type: 'configure', id, voters, learners })
        const { rejected, configured } = solo.drain()
        return (
          rejected.find((each) => each.id === id)?.reason ??
          (configured.some((each) => each.id === id) ? 'configured' : 'pending')
        )
      }
      expect(ask(1, ['n1', 'n2']), 'the no-op is not committed').to.equal('busy')
      const leader = new Solo().leadAndReplicate()
      const of = (id: number, voters: string[], learners: string[] = []) => {
        leader.core.step({ type: 'configure', id, voters, learners })
        const { rejected, configured } = leader.drain()
        return (
          rejected.find((each) => each.id === id)?.reason ??
          (configured.some((each) => each.id === id) ? 'configured' : 'pending')
        )
      }
      expect(of(1, []), 'no voters').to.equal('invalid')
      expect(of(2, ['n1', 'n1'])).to.equal('invalid')
      expect(of(3, ['n1', 'n2'], ['n2'])).to.equal('invalid')
      expect(of(4, ['n3', 'n2', 'n1']), 'as it is').to.equal('configured')
      expect(of(5, ['n1', 'n2', 'n3'], ['n4'])).to.equal('pending')
      expect(of(6, ['n1', 'n2', 'n3'], ['n4', 'n5'])).to.equal('busy')
      expect(of(7, ['n1', 'n2', 'n3'], ['n4']), 'the same, but not committed').to.equal('busy')
      const follower = new Solo()
      follower.core.step({ type: 'configure', id: 1, voters: ['n1'], learners: [] })
      expect(follower.drain().rejected).to.deep.equal([{ id: 1, reason: 'not-leader' }])
    })
  })

  describe('leaving the joint configuration', () => {
    it('hazard D5.41: is completed by the next leader if the leader that entered it fails', () => {
      const cluster = led({ joiners: 1 })
      // The joint entry reaches every replica, but n1 receives no acknowledgement.
      const before = cluster.core('n1').lastIndex
      cluster.filter = (message) =>
        !(message.to === 'n1' && message.type === 'append-reply' && message.matchIndex > before)
      cluster.configure('n1', ['n1', 'n2', 'n4'])
      cluster.until(
        () => ['n2', 'n3', 'n4'].every((id) => cluster.core(id).configuration.votersOutgoing.length === 3),
        'it is in all logs',
      )
      cluster.get('n1').crash()
      cluster.heal()
      cluster.until(
        () => cluster.leader !== undefined && cluster.leader.core.configuration.votersOutgoing.length === 0,
        'the successor leaves it',
      )
      const leader = cluster.leader!
      cluster.until(() => leader.core.commitIndex === leader.core.lastIndex, 'and that is committed')
      expect(leader.core.configuration).to.deep.equal(plain(['n1', 'n2', 'n4']))
      const entries = leader.log.filter(({ kind }) => kind === EntryKind.configuration)
      expect(entries, 'once').to.have.length(2)
    })

    it('hazard D5.41: the joint configuration is in force after a restart, and after a snapshot', () => {
      const cluster = led({ joiners: 1 })
      cluster.filter = ({ to, type }) => !(to === 'n1' && type === 'append-reply')
      cluster.configure('n1', ['n1', 'n2', 'n4'])
      cluster.until(() => cluster.core('n2').configuration.votersOutgoing.length === 3, 'it is in the log of n2')
      cluster.get('n2').crash()
      cluster.get('n2').start()
      expect(cluster.core('n2').configuration.votersOutgoing).to.deep.equal(['n1', 'n2', 'n3'])
      const solo = new Solo()
      solo.core.step({
        type: 'restored',
        index: 5,
        term: 1,
        configuration: { voters: ['n4'], learners: [], votersOutgoing: ['n1', 'n2', 'n3'] },
      })
      expect(solo.drain().persist!.reset!.configuration.votersOutgoing).to.deep.equal(['n1', 'n2', 'n3'])
      expect(solo.core.configuration.voters).to.deep.equal(['n4'])
    })

    it('hazard D5.42: an uncommitted configuration is rolled back with its entry', () => {
      const solo = new Solo({ terms: [1], raft: { commitIndex: 1 } })
      const configuration = { voters: ['n1', 'n2'], learners: ['n9'], votersOutgoing: ['n1', 'n2', 'n3'] }
      const entry = { index: 2, term: 1, kind: EntryKind.configuration, data: encodeConfiguration(configuration) }
      solo.append({ from: 'n2', term: 1, previousIndex: 1, previousTerm: 1, entries: [entry] })
      expect(solo.core.configuration).to.deep.equal(configuration)
      expect(solo.core.configurationAt(1)!.voters).to.deep.equal(['n1', 'n2', 'n3'])
      solo.append({
        from: 'n3',
        term: 2,
        previousIndex: 1,
        previousTerm: 1,
        entries: [{ ...entry, term: 2, kind: EntryKind.noop, data: new Uint8Array(0) }],
      })
      expect(solo.core.configuration).to.deep.equal(plain(['n1', 'n2', 'n3']))
    })
  })

  describe('removed members', () => {
    it('hazard D5.44: a removed leader does not count itself, transfers leadership and steps down', () => {
      const cluster = led({ voters: 3 })
      const term = cluster.core('n1').term
      cluster.configure('n1', ['n2', 'n3'])
      cluster.until(() => cluster.core('n1').role === 'follower', 'it steps down')
      expect(only(cluster.sent, 'timeout-now')).to.have.length.at.least(1)
      cluster.until(() => cluster.leader !== undefined, 'another leads', 30)
      expect(cluster.leader!.core.term, 'without an election timeout').to.equal(term + 1)
      cluster.advance(5000)
      expect(cluster.core('n1').role).to.equal('follower')
      expect(cluster.leader!.core.term, 'and is left alone').to.equal(term + 1)
    })

    it('hazard D5.44: a removed leader commits the final configuration with the new majority only', () => {
      const cluster = led({ voters: 3 })
      cluster.configure('n1', ['n2', 'n3'])
      cluster.until(() => cluster.core('n1').configuration.votersOutgoing.length === 0, 'it left the joint one')
      const index = cluster.core('n1').lastIndex
      cluster.isolate('n3')
      cluster.advance(60)
      expect(cluster.core('n1').progressOf('n2')!.matchIndex).to.equal(index)
      expect(cluster.core('n1').commitIndex, 'n1 and n2 are no majority of n2 and n3').to.be.below(index)
    })

    it('hazard D3.26: a member that is unaware of its removal does not disrupt the group', () => {
      const cluster = led({ voters: 4 })
      cluster.isolate('n4')
      const request = cluster.configure('n1', ['n1', 'n2', 'n3'])
      cluster.until(() => cluster.results.get(request) === 'done', 'removed')
      const { term } = cluster.core('n1')
      cluster.heal()
      cluster.advance(10_000)
      expect(cluster.core('n4').role).to.equal('pre-candidate')
      expect([cluster.core('n1').term, cluster.core('n1').role]).to.deep.equal([term, 'leader'])
    })

    it('hazard D5.40 D5.46: a dead member can be replaced by a live one', () => {
      const cluster = led({ voters: 3, joiners: 1 })
      cluster.get('n3').crash()
      const learner = cluster.configure('n1', ['n1', 'n2', 'n3'], ['n4'])
      cluster.until(() => cluster.results.get(learner) === 'done', 'n4 learns')
      const replaced = cluster.configure('n1', ['n1', 'n2', 'n4'])
      cluster.until(() => cluster.results.get(replaced) === 'done', 'n4 votes')
      cluster.get('n2').crash()
      cluster.propose('n1', 'with n4')
      cluster.until(() => cluster.get('n4').commands.includes('with n4'), 'n1 and n4 are a majority')
    })
  })

  it('hazard D7.53: a completed change leaves no uncommitted bytes', () => {
    const cluster = led({ joiners: 1 })
    const request = cluster.configure('n1', ['n1', 'n2', 'n3', 'n4'])
    cluster.until(() => cluster.results.get(request) === 'done', 'done')
    expect(cluster.core('n1').uncommittedBytes).to.equal(0)
  })

  it('a replica without a configuration waits for a leader, and accepts its entries', () => {
    const solo = new Solo({ voters: [] })
    solo.tick(10_000)
    expect([solo.core.role, solo.core.nextTickMs > 10_000]).to.deep.equal(['follower', true])
    expect(only(solo.settle(), 'pre-vote-request')).to.deep.equal([])
    const entry = { index: 1, term: 2, kind: EntryKind.configuration, data: encodeConfiguration(plain(['n2'], ['n1'])) }
    solo.append({ from: 'n2', term: 2, entries: [entry] })
    expect(solo.core.configuration).to.deep.equal(plain(['n2'], ['n1']))
    expect(solo.core.status().malformedMessages).to.equal(0)
  })
})
