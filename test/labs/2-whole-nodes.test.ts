/**
 * Lab 2 on the real store: three whole nodes and real clients, on simulated disks and links. Simulated
 * time makes the scenarios with short deadlines and unknown outcomes exact.
 */
import { expect } from 'chai'
import { sized } from '../support/thorough.js'
import { scenario } from './support/cluster-scenario.js'
import {
  appendOneKey,
  genericLoad,
  putConcurrent,
  reliablePut,
  semantics,
  unreliableNet,
  unreliableNetExactlyOnce,
} from './support/kv-scenarios.js'
import { basic, exclusion, nested } from './support/lock-scenarios.js'

const reliable = { servers: 3, durationMs: sized(200, undefined) }
const unreliable = { servers: 3, unreliable: true }
/** About one write's time on the unreliable network, so that some writes finish and others have an unknown outcome. */
const timeoutMs = 80

describe('lab 2 on whole nodes', () => {
  for (const network of [reliable, unreliable]) {
    scenario('2 TestReliablePut: results of put and get', network, reliablePut)
    scenario('2 TestReliablePut: every pair of stored and expected version', network, semantics)
    scenario('2 TestBasic2: one client', network, (lab) => genericLoad(lab, 1))
    scenario('2 TestConcurrent2, TestUnreliable2: five clients', network, (lab) =>
      genericLoad(lab, 5, { randomKeys: true }),
    )
  }
  scenario('2 TestPutConcurrentReliable: the version counts the successful puts', reliable, async (lab) => {
    await putConcurrent(lab)
  })
  scenario('2 TestPutConcurrentReliable: with unknown outcomes', unreliable, async (lab) => {
    expect((await putConcurrent(lab, { timeoutMs })).maybe).to.be.greaterThan(0)
  })
  scenario('2 TestUnreliableNet: a retry reveals an unknown outcome', unreliable, async (lab) => {
    const { done, unknown } = await unreliableNet(lab, timeoutMs)
    expect(done, 'unknown outcomes that had taken effect').to.be.greaterThan(0)
    expect(unknown - done, 'unknown outcomes that had not').to.be.greaterThan(0)
  })
  scenario('2 TestUnreliableNet: every outcome is known without a deadline', unreliable, (lab) =>
    unreliableNetExactlyOnce(lab, sized(30, 100)),
  )
  scenario('2 TestUnreliableOneKey2: five clients append to one key', unreliable, (lab) => appendOneKey(lab))
  scenario('2 TestUnreliableOneKey2: with unknown outcomes', unreliable, (lab) => appendOneKey(lab, { timeoutMs }))
  scenario('2 lock TestReliableBasic', reliable, basic)
  scenario('2 lock TestReliableNested', reliable, nested)
  for (const [title, clients, network] of [
    ['TestOneClientReliable', 1, reliable],
    ['TestManyClientsReliable', 10, reliable],
    ['TestOneClientUnreliable', 1, unreliable],
    ['TestManyClientsUnreliable', 10, unreliable],
  ] as const) {
    scenario(`2 lock ${title}`, network, async (lab) => {
      await exclusion(lab, clients)
    })
  }
})
