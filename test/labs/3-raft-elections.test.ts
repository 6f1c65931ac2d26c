/** Lab 3A (elections) on a simulated clock. Every test of the lab is here, with its name. */

import { labElectionTimeoutMs } from './support/raft-lab.js'
import { scenario } from './support/raft-scenario.js'

describe('lab 3A: elections', () => {
  scenario(
    '3A InitialElection3A: one leader is elected, and all servers agree on the term',
    { servers: 3, seeds: 100 },
    (lab) => {
      lab.checkOneLeader()
      lab.sleep(50)
      const term = lab.checkTerms()
      lab.check(term >= 1, `term is ${term}, but should be at least 1`)
      lab.sleep(2 * labElectionTimeoutMs)
      // The lab only warns if the term changed. Nothing has failed, so this test requires it to stay the same.
      lab.check(lab.checkTerms() === term, 'the term changed though nothing failed')
      lab.checkOneLeader()
    },
  )

  scenario(
    '3A ReElection3A: a new leader after a failure, none without a quorum',
    { servers: 3, seeds: 100 },
    (lab) => {
      const leader1 = lab.checkOneLeader()
      lab.disconnect(leader1)
      lab.checkOneLeader()
      // The old leader's return must not disturb the new one.
      lab.connect(leader1)
      const leader2 = lab.checkOneLeader()
      lab.disconnect(leader2)
      const another = (leader2 + 1) % 3
      lab.disconnect(another)
      lab.sleep(2 * labElectionTimeoutMs)
      lab.checkNoLeader()
      lab.connect(another)
      lab.checkOneLeader()
      lab.connect(leader2)
      lab.checkOneLeader()
    },
  )

  scenario('3A ManyElections3A: nine rounds with three of seven disconnected', { servers: 7, seeds: 100 }, (lab) => {
    lab.checkOneLeader()
    for (let round = 0; round < 9; round++) {
      const disconnected = [lab.random.integer(0, 6), lab.random.integer(0, 6), lab.random.integer(0, 6)]
      for (const server of disconnected) lab.disconnect(server)
      // Either the current leader is alive, or the four others elect one.
      lab.checkOneLeader()
      for (const server of disconnected) lab.connect(server)
    }
    lab.checkOneLeader()
  })
})
