/** Tests how a group's status counts its live voters. */
import { expect } from 'chai'
import { countLive, statusOf } from '../../src/engine/group-status.js'
import type { Replica } from '../../src/engine/replica.js'
import type { Configuration } from '../../src/raft/types.js'

describe('the status of a group', () => {
  it('counts a node as live only if all its voting incarnations respond', () => {
    const heard = new Set(['a', 'b#7', 'c'])
    expect(countLive(['a', 'b', 'c'], heard)).to.equal(2)
    // b lost its disk, and takes the place of what it was: the group still needs a majority of a, the old b and c.
    expect(countLive(['a', 'b', 'b#7', 'c'], heard)).to.equal(2)
    expect(countLive(['a', 'b#7', 'c'], heard)).to.equal(3)
  })

  it('counts a new voter only once the final configuration is committed', () => {
    const learning = { voters: ['b', 'c'], learners: ['a'], votersOutgoing: [] }
    const joint = { voters: ['a', 'b', 'c'], learners: [], votersOutgoing: ['b', 'c'] }
    const done = { ...joint, votersOutgoing: [] }
    const told = (committed: Configuration, configuration: Configuration, silent = '') => {
      const progress = () => ['a', 'b'].map((peer) => ({ peer, isActive: peer !== silent }))
      const status = () => ({ leader: 'c' })
      const core = { role: 'leader', status, progress, configuration, configurationAt: () => committed }
      return statusOf({ core, member: 'c' } as unknown as Replica, null)
    }
    for (const status of [told(learning, joint), told(joint, joint), told(joint, done)])
      expect(status).to.deep.include({ live: 2, learners: ['a'], silent: [] })
    expect(told(done, done)).to.deep.include({ live: 3, learners: [], silent: [] })
    expect(told(done, done, 'b')).to.deep.include({ live: 2, silent: ['b'] })
  })
})
