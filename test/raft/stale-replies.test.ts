/**
 * Tests replies to messages from an earlier leadership. Such a reply carries the current term, so it must contain
 * nothing that the same node, once it leads again, could mistake for a reply to its new messages. That mistake would
 * leave a send window full forever.
 */
import { expect } from 'chai'
import { only, Solo } from './support/solo.js'

describe('replies to an earlier leadership', () => {
  it('hazard D2.21: the rejection of an append from an earlier term has no session or sequence number', () => {
    const follower = new Solo({ terms: [1], hardState: { term: 1, vote: null } })
    follower.heartbeat({ from: 'n2', term: 3 })
    follower.settle()
    follower.append({ from: 'n2', term: 1, session: 4, sequence: 59, previousIndex: 1, previousTerm: 1 })
    expect(only(follower.settle(), 'append-reply')).to.deep.equal([
      {
        type: 'append-reply',
        from: 'n1',
        to: 'n2',
        term: 3,
        session: 0,
        sequence: 0,
        accepted: false,
        matchIndex: 0,
        conflictTerm: 0,
        conflictIndex: 2,
      },
    ])
  })

  it('hazard D2.21: a stale rejection is not mistaken for the reply to an append in flight', () => {
    const leader = new Solo()
    leader.leadAndReplicate()
    leader.propose('lost on the way')
    const [request] = only(leader.settle(), 'append-request').filter(({ to }) => to === 'n2')
    leader.reject({ to: 'n2', session: 0, sequence: 0 }, 0, 1)
    leader.settle()
    // Both answer heartbeats, so leadership holds; the loss is found within about two intervals.
    const asked = []
    for (let interval = 0; interval < 4; interval++) {
      leader.tick(10)
      asked.push(...only(leader.settle(), 'append-request').filter(({ to }) => to === 'n2'))
      leader.replyToHeartbeat('n2').replyToHeartbeat('n3')
    }
    expect(asked.map(({ previousIndex, entries }) => [previousIndex, entries.length])).to.deep.include([
      request!.previousIndex + 1,
      0,
    ])
  })

  it('hazard D4.34: a reply to a heartbeat from an earlier term confirms no reads', () => {
    const follower = new Solo({ hardState: { term: 1, vote: null } })
    follower.heartbeat({ from: 'n2', term: 3, round: 2 })
    expect(only(follower.settle(), 'heartbeat-reply').map(({ term, round }) => [term, round])).to.deep.equal([[3, 2]])
    follower.heartbeat({ from: 'n2', term: 1, round: 50 })
    expect(only(follower.settle(), 'heartbeat-reply').map(({ term, round }) => [term, round])).to.deep.equal([[3, 0]])
  })

  it('hazard D2.21: ignores a response that a member sent before it was removed and added again', () => {
    const leader = new Solo()
    leader.leadAndReplicate()
    const change = (id: number, voters: string[]) => {
      leader.core.step({ type: 'configure', id, voters, learners: [] })
      for (let turn = 0; turn < 4; turn++) {
        for (const request of only(leader.settle(), 'append-request'))
          leader.accept(request, request.previousIndex + request.entries.length)
      }
    }
    leader.propose('before')
    const [old] = only(leader.settle(), 'append-request', 'n3')
    for (const to of ['n2', 'n3']) leader.accept({ ...old!, to }, old!.previousIndex + 1)
    change(1, ['n1', 'n2'])
    change(2, ['n1', 'n2', 'n3'])
    expect(leader.core.configuration.voters).to.deep.equal(['n1', 'n2', 'n3'])
    leader.propose('lost on the way')
    const [lost] = only(leader.settle(), 'append-request', 'n3')
    leader.accept({ to: 'n3', session: old!.session, sequence: lost!.sequence }, old!.previousIndex + 1)
    const asked = []
    for (let interval = 0; interval < 4; interval++) {
      leader.tick(10)
      asked.push(...only(leader.settle(), 'append-request', 'n3'))
      leader.replyToHeartbeat('n2').replyToHeartbeat('n3')
    }
    expect(asked.length, 'asks about what is unanswered').to.be.greaterThan(0)
  })
})
