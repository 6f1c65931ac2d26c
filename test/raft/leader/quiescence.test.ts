/** Tests that an idle leader sends heartbeats less often, without weakening any guarantee. */
import { expect } from 'chai'
import { only, Solo, type SoloOptions } from '../support/solo.js'

const quiesceAfterHeartbeats = 3
const options = { raft: { quiesceAfterHeartbeats: quiesceAfterHeartbeats } } satisfies SoloOptions

/** A quiesced leader whose followers hold its whole log. */
function quiesced(): Solo {
  const leader = new Solo(options).leadAndReplicate()
  let beats = 0
  for (let passed = 0; passed < 20 * 10; passed += 10) {
    for (const beat of only(leader.tick(10).drain().sendNow, 'heartbeat')) {
      leader.replyToHeartbeat(beat.to, beat.round)
      if (beat.isQuiesced) beats++
    }
  }
  expect(beats).to.be.greaterThan(0)
  return leader
}

/** The times, relative to now, at which heartbeats are sent during the next `durationMs`. */
function beatsWithin(leader: Solo, durationMs: number, reply = true): number[] {
  const times: number[] = []
  const startMs = leader.nowMs
  while (leader.nowMs < startMs + durationMs) {
    const beats = only(leader.tick(1).drain().sendNow, 'heartbeat')
    if (beats.length > 0) times.push(leader.nowMs - startMs)
    if (reply) for (const { to, round } of beats) leader.replyToHeartbeat(to, round)
  }
  return times
}

describe('raft quiescence', () => {
  it('hazard D8.60: an idle leader sends every fourteenth heartbeat, and marks it as quiesced', () => {
    const leader = quiesced()
    const times = beatsWithin(leader, 1000)
    expect(times).to.have.length(7)
    expect(leader.core.role).to.equal('leader')
    for (let passed = 0; passed < 150; passed++) {
      const { sendNow } = leader.tick(1).drain()
      expect(
        leader.core.progress().every(({ isActive }) => isActive),
        'followers are as active as they can be',
      ).to.equal(true)
      for (const { to, round } of only(sendNow, 'heartbeat')) leader.replyToHeartbeat(to, round)
    }
  })

  it('ends immediately on a proposal or a read, and normal appends and heartbeats resume', () => {
    for (const [wake, messages] of [
      [(leader: Solo) => leader.core.step({ type: 'propose', id: 1, data: Buffer.from('x') }), 2],
      [(leader: Solo) => leader.core.step({ type: 'read', id: 1 }), 1],
    ] as const) {
      const leader = quiesced()
      wake(leader)
      const { sendNow } = leader.drain()
      expect(sendNow).to.have.length(messages)
      expect(only(sendNow, 'heartbeat').filter(({ isQuiesced: isResting }) => isResting)).to.deep.equal([])
      expect(leader.core.nextTickMs - leader.nowMs).to.be.at.most(10)
      // It takes two intervals until the reply arrives, and three more until the leader quiesces again.
      const beats = beatsWithin(leader, 20, false)
      expect(beats.filter((atMs) => atMs >= 10)).to.have.length(2)
    }
  })

  it('also ends on a read with an assent, which needs no messages', () => {
    const leader = quiesced().read(1, { from: 'n2', term: 1 })
    const { reads, sendNow } = leader.drain()
    expect([reads.length, sendNow]).to.deep.equal([1, []])
    expect(leader.core.nextTickMs - leader.nowMs).to.be.at.most(10)
    expect(beatsWithin(leader, 30)).to.have.length(3)
  })

  it('does not start while a responsive follower is behind', () => {
    const leader = new Solo(options)
    leader.lead()
    expect(beatsWithin(leader, 200)).to.have.length(20)
  })

  it('hazard D3.25: a quiesced leader still steps down in bounded time if no quorum responds', () => {
    const leader = quiesced()
    let silentMs = 0
    for (; leader.core.role === 'leader' && silentMs < 1000; silentMs++) leader.tick(1).drain()
    expect(leader.core.role).to.equal('follower')
    // The limit is an election timeout plus two quiesced intervals, and it is checked at the next heartbeat.
    expect(silentMs).to.be.at.most(100 + 3 * 140)
  })

  it("hazard D3.25: extends a follower's timeout and promise, until a normal heartbeat or a lost connection", () => {
    const follower = new Solo({ raft: { random: () => 0 } })
    follower.tick(1000)
    follower
      .message({ type: 'heartbeat', from: 'n2', to: 'n1', term: 1, commitIndex: 0, round: 1, isQuiesced: true })
      .settle()
    expect(follower.core.nextTickMs).to.equal(1600)
    const ask = (sequence: number) =>
      follower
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
    follower.tick(99)
    expect(ask(1), 'before an election timeout has passed').to.deep.equal([])
    follower.message({ type: 'heartbeat', from: 'n2', to: 'n1', term: 1, commitIndex: 0, round: 1 }).settle()
    expect(follower.core.nextTickMs).to.equal(1199)
    follower
      .message({ type: 'heartbeat', from: 'n2', to: 'n1', term: 1, commitIndex: 0, round: 2, isQuiesced: true })
      .settle()
    // Quiesced heartbeats are fourteen intervals of 10 ms apart. A replica that cannot hear the leader must not win
    // between them.
    follower.tick(239)
    expect(ask(2)).to.deep.equal([])
    follower.tick(1)
    expect(only(ask(3), 'vote-reply').map(({ granted }) => granted)).to.deep.equal([true])
    follower
      .message({ type: 'heartbeat', from: 'n3', to: 'n1', term: 2, commitIndex: 0, round: 1, isQuiesced: true })
      .settle()
    follower.core.step({ type: 'unreachable', peer: 'n3' })
    follower
      .tick(99)
      .message({ type: 'pre-vote-request', from: 'n2', to: 'n1', term: 3, lastIndex: 0, lastTerm: 0, sequence: 4 })
    expect(only(follower.settle(), 'pre-vote-reply')).to.deep.equal([])
    follower
      .tick(1)
      .message({ type: 'pre-vote-request', from: 'n2', to: 'n1', term: 3, lastIndex: 0, lastTerm: 0, sequence: 4 })
    expect(only(follower.settle(), 'pre-vote-reply')).to.have.length(1)
  })
})
