/**
 * Tests that a broken connection to the leader or a split vote shortens the wait for an election, but never shortens
 * the promise on which the leader lease depends.
 */
import { expect } from 'chai'
import { Solo } from './support/solo.js'

const electionTimeoutMs = 100
const heartbeatIntervalMs = 10

/** A follower that last heard its leader n2 at 1000 ms. */
function follower(draw: number): Solo {
  const solo = new Solo({ raft: { random: () => draw } })
  solo.tick(1000).heartbeat({ from: 'n2', term: 1 }).settle()
  return solo
}

function lose(solo: Solo, peer: string): Solo {
  solo.core.step({ type: 'unreachable', peer })
  return solo
}

describe('a follower whose connection to the leader broke', () => {
  it('requests pre-votes only after its promise expires, with a jitter of half a heartbeat interval', () => {
    for (const draw of [0, 0.5, 0.999]) {
      const solo = lose(follower(draw).tick(20), 'n2')
      // In term 1, n3 campaigns first, and n1 one interval later.
      const expectedMs = 1000 + electionTimeoutMs + heartbeatIntervalMs + (heartbeatIntervalMs / 2) * draw
      expect(solo.core.nextTickMs).to.be.closeTo(expectedMs, 1e-6)
      solo.tick(expectedMs - solo.nowMs - 0.01)
      expect(solo.settle()).to.deep.equal([])
      expect(solo.core.role).to.equal('follower')
      solo.tick(0.02)
      expect(solo.settle().map(({ type, to }) => `${type} ${to}`)).to.deep.equal([
        'pre-vote-request n2',
        'pre-vote-request n3',
      ])
      expect(solo.core.term, 'a pre-vote raises no term').to.equal(1)
    }
  })

  it('staggers its campaign with the other voters, in an order that rotates with the term', () => {
    const rankOf = (id: string, term: number): number => {
      const solo = new Solo({ raft: { id, random: () => 0 }, voters: ['n1', 'n2', 'n3', 'n4', 'n5'] })
      solo.tick(1000).message({ type: 'heartbeat', from: 'n3', to: id, term, commitIndex: 0, round: 0 })
      solo.core.step({ type: 'unreachable', peer: 'n3' })
      return (solo.core.nextTickMs - 1000 - electionTimeoutMs) / heartbeatIntervalMs
    }
    const turns = (term: number) => ['n1', 'n2', 'n4', 'n5'].map((id) => rankOf(id, term))
    expect(turns(4)).to.deep.equal([0, 1, 2, 3])
    expect(turns(5)).to.deep.equal([1, 2, 3, 0])
  })

  it('hazard D4.36: keeps its promise not to vote for the full time, so that the lease stays valid', () => {
    const solo = lose(follower(0.5).tick(20), 'n2')
    const ask = (sequence: number) =>
      solo
        .message({
          type: 'vote-request',
          from: 'n3',
          to: 'n1',
          term: 2,
          lastIndex: 0,
          lastTerm: 0,
          sequence,
          transfer: false,
        })
        .settle()
    solo.tick(electionTimeoutMs - 20 - 0.01)
    expect(ask(1)).to.deep.equal([])
    expect(solo.core.term).to.equal(1)
    solo.tick(0.02)
    expect(ask(2).map(({ type }) => type)).to.deep.equal(['vote-reply'])
    expect(solo.core.term).to.equal(2)
  })

  it('returns to the normal timeout when it hears from the leader', () => {
    const solo = lose(follower(0.5).tick(20), 'n2')
    solo.heartbeat({ from: 'n2', term: 1 }).settle()
    expect(solo.core.nextTickMs).to.equal(1020 + 1.5 * electionTimeoutMs)
  })

  it('keeps its campaign time if the loss is reported repeatedly', () => {
    let draws = 0
    const solo = new Solo({ raft: { random: () => 1 / ++draws } })
    solo.tick(1000).heartbeat({ from: 'n2', term: 1 }).settle()
    lose(solo, 'n2')
    const atMs = solo.core.nextTickMs
    for (let turn = 0; turn < 10; turn++) lose(solo, 'n2')
    expect(solo.core.nextTickMs).to.equal(atMs)
  })

  it('does not campaign early if the lost peer is not its leader, or if it is a candidate', () => {
    const solo = follower(0.5)
    const atMs = solo.core.nextTickMs
    lose(solo, 'n3')
    expect(solo.core.nextTickMs).to.equal(atMs)
    solo.tick(1.5 * electionTimeoutMs).settle()
    expect(solo.core.role).to.equal('pre-candidate')
    const nextMs = solo.core.nextTickMs
    lose(solo, 'n2')
    expect(solo.core.nextTickMs).to.equal(nextMs)
  })

  it('does not campaign early if it is a learner', () => {
    const solo = new Solo({ voters: ['n2'], learners: ['n1'] })
    solo.tick(1000).heartbeat({ from: 'n2', term: 1 }).settle()
    const atMs = solo.core.nextTickMs
    expect(lose(solo, 'n2').core.nextTickMs).to.equal(atMs)
  })
})

describe('a follower that is asked for a pre-vote', () => {
  /** Returns whether the pre-vote is granted. */
  const ask = (solo: Solo, from: string, term: number) =>
    solo
      .message({ type: 'pre-vote-request', from, to: 'n1', term, lastIndex: 0, lastTerm: 0, sequence: 1 })
      .settle()
      .some((reply) => reply.type === 'pre-vote-reply' && reply.granted)

  it('hazard D4.36: drops its promise if its leader campaigns again, but not for a delayed request', () => {
    const solo = follower(0)
    ask(solo, 'n2', 1)
    expect(ask(solo, 'n3', 2)).to.equal(false)
    ask(solo, 'n2', 2)
    expect(solo.core.nextTickMs).to.equal(1000 + heartbeatIntervalMs)
    expect(ask(solo, 'n3', 2)).to.equal(true)
  })

  it('postpones its campaign only once for a voter that is earlier in the order', () => {
    const solo = lose(follower(0), 'n2').tick(electionTimeoutMs)
    for (const delayMs of [0, 20]) {
      ask(solo.tick(delayMs), 'n3', 2)
      expect(solo.core.nextTickMs).to.equal(1000 + 1.5 * electionTimeoutMs)
    }
  })
})

describe('two candidates in one term', () => {
  /** The candidate n1 in term 2, with one entry of term 1 in its log. Its rival is n0 or n2. */
  function candidate(other: string): Solo {
    const solo = new Solo({ voters: ['n1', other, 'n3'], terms: [1] })
    solo.tick(solo.core.nextTickMs)
    const [request] = solo.settle()
    if (request?.type !== 'pre-vote-request') throw new Error('no campaign')
    solo.message({ type: 'pre-vote-reply', from: 'n3', to: 'n1', term: 2, granted: true, sequence: request.sequence })
    expect(solo.settle().map(({ type }) => type)).to.deep.equal(['vote-request', 'vote-request'])
    return solo
  }

  const rival = (solo: Solo, from: string, lastIndex: number) =>
    solo
      .message({
        type: 'vote-request',
        from,
        to: 'n1',
        term: 2,
        lastIndex,
        lastTerm: lastIndex,
        sequence: 1,
        transfer: false,
      })
      .settle()

  const cases = [
    ['the lower id and an equal log', 'n0', 1, true],
    ['the greater id and an equal log', 'n2', 1, false],
    ['the greater id, but a shorter log', 'n2', 0, true],
  ] as const
  for (const [what, other, lastIndex, retries] of cases)
    it(`one ${retries ? 'starts an early pre-vote for the next term' : 'waits as usual'} if the other has ${what}`, () => {
      const solo = candidate(other)
      expect(rival(solo, other, lastIndex)).to.deep.include({
        type: 'vote-reply',
        from: 'n1',
        to: other,
        term: 2,
        granted: false,
        sequence: 1,
      })
      // The wait is one interval for the undecided voters, plus a random part, which is half an interval here.
      solo.tick(heartbeatIntervalMs).settle()
      expect(solo.core.role).to.equal('candidate')
      solo.tick(heartbeatIntervalMs / 2)
      expect(solo.settle().map(({ type }) => type)).to.deep.equal(
        retries ? ['pre-vote-request', 'pre-vote-request'] : [],
      )
      expect(solo.core.term).to.equal(2)
      expect(solo.core.role).to.equal(retries ? 'pre-candidate' : 'candidate')
    })
})
