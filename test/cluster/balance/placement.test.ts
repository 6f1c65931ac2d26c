/** Tests how a group's next Raft configuration is chosen, and when a learner counts as caught up. */
import { expect } from 'chai'
import { nodeOf } from '../../../src/base/node-id.js'
import { CatchUp, type GroupFacts, hasDesiredMembers, nextMembers } from '../../../src/cluster/balance/placement.js'
import { fc } from '../../support/fast-check.js'

/** Facts in short: members that are dead are marked by `!`, learners that have caught up by `+`. */
function facts(voters: string, learners: string, wanted: string, lives = ''): GroupFacts {
  const words = (text: string) => text.split(' ').filter((word) => word !== '')
  const plain = (word: string) => word.replace(/[!+]/g, '')
  const all = [...words(voters), ...words(learners)]
  return {
    configuration: { voters: words(voters).map(plain), learners: words(learners).map(plain), votersOutgoing: [] },
    desiredNodes: words(wanted),
    reportedMembers: new Map(words(lives).map((member) => [nodeOf(member), member])),
    isCaughtUp: (member) => all.includes(`${member}+`),
    isActive: (member) => !all.includes(`${member}!`),
  }
}

function next(...of: Parameters<typeof facts>): string {
  const found = nextMembers(facts(...of))
  return found === null ? 'nothing' : `${found.voters.join(' ')} / ${found.learners.join(' ')}`.trim()
}

describe('placement', () => {
  it('grows from 1 node to 3, promoting each learner once it has caught up (hazard D5.43)', () => {
    expect(next('a', '', 'a')).to.equal('nothing')
    expect(next('a', '', 'a b c')).to.equal('nothing')
    expect(next('a', '', 'a b c', 'b#1')).to.equal('a / b#1')
    expect(next('a', 'b#1', 'a b c', 'b#1 c#2')).to.equal('a / b#1 c#2')
    expect(next('a', 'b#1+ c#2', 'a b c', 'b#1 c#2')).to.equal('a b#1 / c#2')
    expect(next('a', 'b#1+ c#2+', 'a b c', 'b#1 c#2')).to.equal('a b#1 c#2 /')
    // A learner that was heard once and no more is not counted upon.
    expect(next('a', 'b#1+!', 'a b', 'b#1')).to.equal('nothing')
  })

  it('hazard m7: keeps a member until its replacement is ready, then swaps them in one change', () => {
    expect(next('a b c', '', 'a b d', 'd#1')).to.equal('a b c / d#1')
    expect(next('a b c', 'd#1', 'a b d', 'd#1')).to.equal('nothing')
    expect(next('a b c', 'd#1+', 'a b d', 'd#1')).to.equal('a b d#1 /')
    expect(next('a b c!', 'd#1+', 'a b d', 'd#1')).to.equal('a b d#1 /')
  })

  it('hazards p5, D5.45: replaces the old incarnation of a node with the new one', () => {
    expect(next('a b c!', '', 'a b c', 'c#1')).to.equal('a b c / c#1')
    expect(next('a b c!', 'c#1+', 'a b c', 'c#1')).to.equal('a b c#1 /')
    // Wiped again before it was ready.
    expect(next('a b c!', 'c#1!', 'a b c', 'c#2')).to.equal('a b c / c#2')
  })

  it('hazard D5.46: promotes a learner that is ready without waiting for the others', () => {
    expect(next('a b c', 'd#1+ e#1', 'a d e', 'd#1 e#1')).to.equal('a b d#1 / e#1')
    expect(next('a b! c', 'd#1+', 'a d e', 'd#1')).to.equal('a c d#1 /')
  })

  it('hazard m1: removes no voter if the remaining voters would lack a live majority', () => {
    expect(next('a b! c', '', 'a b')).to.equal('nothing')
    expect(next('a b c', '', 'a b')).to.equal('a b /')
    expect(next('a b! c! d e', '', 'a b c')).to.equal('nothing')
    // Even then learners that nobody wants go.
    expect(next('a b! c', 'x', 'a b', 'b')).to.equal('a b c /')
  })

  it('hazard m4: removes an unwanted leader like any other member', () => {
    expect(next('a', 'b#1', 'b', 'b#1')).to.equal('nothing')
    expect(next('a', 'b#1+', 'b', 'b#1')).to.equal('b#1 /')
  })

  it('always keeps a live majority, adds voters only from learners, and reaches the desired members', async () => {
    const nodes = ['a', 'b', 'c', 'd', 'e', 'f']
    const arbitrary = fc.record({
      voters: fc.subarray(nodes, { minLength: 1 }),
      wanted: fc.subarray(nodes, { minLength: 1 }),
      dead: fc.subarray(nodes),
      wiped: fc.subarray(nodes),
    })
    await fc.assert(
      fc.property(arbitrary, ({ voters, wanted, dead, wiped }) => {
        const isDead = (member: string) =>
          dead.includes(nodeOf(member)) || (wiped.includes(member) && !member.includes('#'))
        if (voters.filter((voter) => !isDead(voter)).length * 2 <= voters.length) return
        const lives = new Map(
          wanted
            .filter((node) => !dead.includes(node))
            .map((node) => [node, wiped.includes(node) || !voters.includes(node) ? `${node}#1` : node]),
        )
        let configuration = { voters: [...voters], learners: [] as string[], votersOutgoing: [] }
        for (let steps = 0; ; steps++) {
          expect(steps).to.be.below(20)
          const found = nextMembers({
            configuration,
            desiredNodes: wanted,
            reportedMembers: lives,
            isCaughtUp: () => true,
            isActive: (member) => !isDead(member),
          })
          if (found === null) break
          expect(found.voters.filter((voter) => !isDead(voter)).length * 2).to.be.above(found.voters.length)
          for (const voter of found.voters)
            expect([...configuration.voters, ...configuration.learners]).to.include(voter)
          expect(new Set(found.voters.map(nodeOf)).size).to.equal(found.voters.length)
          configuration = { voters: [...found.voters], learners: [...found.learners], votersOutgoing: [] }
        }
        if (dead.length === 0)
          expect(hasDesiredMembers(configuration, wanted), JSON.stringify(configuration)).to.equal(true)
      }),
      { numRuns: 2000 },
    )
  })

  it('a learner has caught up when one round took no longer than an election timeout', () => {
    const catchUp = new CatchUp(100_000, 0)
    catchUp.reached(50_000, 150_000, 1000, 250)
    expect(catchUp.isDone).to.equal(false)
    catchUp.reached(100_000, 200_000, 2000, 250)
    expect(catchUp.isDone).to.equal(false)
    catchUp.reached(200_000, 210_000, 3000, 250)
    expect(catchUp.isDone).to.equal(false)
    catchUp.reached(210_000, 211_000, 3200, 250)
    expect(catchUp.isDone).to.equal(true)
    catchUp.reset(211_000, 4000)
    expect(catchUp.isDone).to.equal(false)
    // Nothing more to get is caught up, too, however long it took.
    catchUp.reached(211_000, 211_000, 9000, 250)
    expect(catchUp.isDone).to.equal(true)
  })
})
