/** A leader whose process is down is replaced at once, except for as long as its lease may still hold. */
import { expect } from 'chai'
import { only, Solo } from './support/solo.js'

/** A follower that last heard its leader n2 at 1000 ms. In term 2, it is the first to campaign. */
function follower(heartbeat: { isWaived?: true; term?: number }): Solo {
  return new Solo().tick(1000).heartbeat({ from: 'n2', term: 2, ...heartbeat })
}

function report(solo: Solo, isDown: boolean, peer = 'n2'): Solo {
  solo.core.step({ type: 'unreachable', peer, isDown })
  return solo
}

function grantsPreVote(solo: Solo): boolean {
  solo.settle()
  solo.message({ type: 'pre-vote-request', from: 'n3', to: 'n1', term: 9, lastIndex: 0, lastTerm: 0, sequence: 1 })
  return only(solo.settle(), 'pre-vote-reply').some(({ granted }) => granted)
}

describe('a follower whose leader is reported down', () => {
  it('starts a staggered campaign within a heartbeat interval, and supports others, if its promise was waived', () => {
    const [first, second] = [2, 3].map((term) => report(follower({ isWaived: true, term }), true))
    expect([first!.core.nextTickMs, second!.core.nextTickMs]).to.deep.equal([1000.75, 1005.75])
    expect(grantsPreVote(report(second!, false))).to.equal(true)
    expect(first!.tick(1).core.role).to.equal('pre-candidate')
  })

  it('keeps its promise if only the connection was lost, or another node is down', () => {
    for (const solo of [
      report(follower({ isWaived: true }), false),
      report(follower({ isWaived: true }), true, 'n3'),
    ]) {
      expect(solo.core.nextTickMs).to.be.at.least(1100)
      expect(grantsPreVote(solo)).to.equal(false)
    }
  })

  it('keeps a promise that was not waived for an election timeout, even if later heartbeats waive theirs', () => {
    const solo = report(follower({}).tick(60).heartbeat({ from: 'n2', isWaived: true }), true)
    expect(solo.core.nextTickMs).to.equal(1100.75)
    expect(grantsPreVote(solo.tick(39))).to.equal(false)
    expect(grantsPreVote(solo.tick(1))).to.equal(true)
  })

  it('keeps the promise that it may have made before a restart', () => {
    const solo = new Solo({ hardState: { term: 2, vote: null } }).tick(10).heartbeat({ from: 'n2', isWaived: true })
    expect(grantsPreVote(report(solo, true).tick(89))).to.equal(false)
    expect(grantsPreVote(solo.tick(1))).to.equal(true)
  })

  it('acts on the next report if a last message of the leader arrives right after one', () => {
    const solo = report(follower({ isWaived: true }), true)
      .tick(0.5)
      .append({ from: 'n2' })
    expect(grantsPreVote(solo)).to.equal(false)
    expect(grantsPreVote(report(solo, true))).to.equal(true)
  })

  it('campaigns only once if it keeps hearing a leader that refuses its connections', () => {
    const solo = follower({ isWaived: true })
    const requests = []
    for (let beat = 0; beat < 50; beat++) {
      requests.push(...only(report(solo, true).tick(1).settle(), 'pre-vote-request'))
      solo.tick(8).heartbeat({ from: 'n2', isWaived: true })
    }
    expect(requests.map(({ to }) => to)).to.deep.equal(['n2', 'n3'])
  })
})

describe('a leader', () => {
  const beat = (leader: Solo) => only(leader.tick(10).drain().sendNow, 'heartbeat').at(-1)!
  function leaseRead(leader: Solo) {
    leader.core.step({ type: 'read', id: 1, lease: true })
    const { reads, sendNow } = leader.drain()
    return { isServed: reads.length > 0, heartbeat: only(sendNow, 'heartbeat')[0] }
  }

  it('waives no promise without the option', () => {
    expect(beat(new Solo({ raft: { waivesPromise: false } }).leadAndReplicate())).to.not.have.property('isWaived')
  })

  it('waives the promise until a lease read comes, has no lease from such rounds, and waives it again after a pause', () => {
    const leader = new Solo({ raft: { waivesPromise: true } }).leadAndReplicate()
    const waived = beat(leader)
    const first = leaseRead(leader.replyToHeartbeat('n2', waived.round))
    expect([waived.isWaived, first.isServed, first.heartbeat!.isWaived]).to.deep.equal([true, false, undefined])
    leader.replyToHeartbeat('n2', first.heartbeat!.round).drain()
    expect(leaseRead(leader)).to.deep.equal({ isServed: true, heartbeat: undefined })
    const later = Array.from({ length: 21 }, () => {
      const { round, isWaived } = beat(leader)
      leader.replyToHeartbeat('n2', round)
      return isWaived === true
    })
    expect(later).to.deep.equal([...Array(19).fill(false), true, true])
  })
})
