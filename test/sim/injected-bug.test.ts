/** Tests what counts as catching an injected bug, and that crashes and the product's assertions never do. */
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect } from 'chai'
import { readBugSeeds, recordBugSeed } from '../../sim/bug-seeds.js'
import { mutations } from '../../sim/core/bugs/mutations.js'
import { runMutation } from '../../sim/core/campaign.js'
import { defaultParts } from '../../sim/core/simulation.js'
import { describeOutcome, type InjectedBug, type MutationOutcome, searchSeeds } from '../../sim/injected-bug.js'
import { nodeMutations } from '../../sim/nodes/bugs/mutations.js'
import { runNodeMutation } from '../../sim/nodes/campaign.js'
import { SimulatedDatabase } from '../../sim/nodes/disk/disk.js'
import { Seams } from '../../sim/nodes/seams.js'
import { type InjectBug, runNodeSimulation } from '../../sim/nodes/simulation.js'
import type { ViolationCode } from '../../sim/violation.js'
import { QuorateError } from '../../src/base/errors.js'
import { Replica } from '../../src/engine/replica.js'
import { StateStore } from '../../src/engine/storage/state/state-store.js'
import { RaftCore } from '../../src/raft/core.js'
import { InvariantError } from '../../src/raft/invariant.js'
import { Messenger } from '../../src/transport/rpc/messenger.js'

const bug: InjectedBug = { name: 'planted', description: '', violates: ['R18', 'D3'] }

/** Searches runs that end with these codes, from seed 10 on. */
function searchIn(...codes: (ViolationCode | null)[]): Promise<MutationOutcome> {
  return searchSeeds(bug, 10, codes.length, async (seed) => {
    const invariant = codes[seed - 10]
    return { violation: invariant ? { seed, invariant, message: 'Reason\nDetails' } : null }
  })
}

function expectOnly(code: ViolationCode, { caughtBy, others }: MutationOutcome): void {
  expect(caughtBy).to.equal(null)
  expect(others.map(({ invariant }) => invariant)).to.deep.equal([code])
}

function crash(): never {
  throw new TypeError('planted')
}

describe('the search for a seed that catches an injected bug', () => {
  it('passes over other violations, and stops at the first declared one', async () => {
    expect(describeOutcome(await searchIn('K1', null, 'K1', 'D3', 'R18')).split('\n')).to.deep.equal([
      'caught after 4 seeds (seed 13) by D3',
      '  K1 fired instead in 2 of the runs, first at seed 10: Reason',
    ])
  })

  it('reports a bug that only violates other invariants as not caught', async () => {
    const outcome = await searchIn('R1')
    expect(outcome.caughtAfterSeeds).to.equal(null)
    expect(describeOutcome(outcome)).to.match(/^NOT CAUGHT by R18 or D3\n {2}R1 fired instead/)
  })

  it('records the invariant beside the seed, and nothing for a bug that was not caught', async () => {
    const directory = mkdtempSync(join(tmpdir(), 'quorate-seeds-'))
    try {
      const file = join(directory, 'seeds.json')
      writeFileSync(file, '{ "other": { "seed": 1, "invariant": "K1" } }')
      recordBugSeed(await searchIn('K1', 'D3'), file)
      recordBugSeed(await searchIn('K1'), file)
      expect(readBugSeeds(file)).to.have.keys('other', 'planted')
      expect(readFileSync(file, 'utf8')).to.include('\n  "planted": { "seed": 11, "invariant": "D3" }\n')
    } finally {
      rmSync(directory, { recursive: true })
    }
  })

  it('has recorded a declared invariant for every bug', () => {
    const seeds = readBugSeeds()
    for (const { name, violates } of [...mutations, ...nodeMutations])
      expect(violates, name).to.include(seeds[name]?.invariant)
  })
})

describe('an injected bug in the core simulator', () => {
  it('is not caught by an invariant that it does not declare', async () => {
    const real = mutations.find(({ name }) => name === 'vote-not-persisted')!
    expectOnly('R11', await runMutation({ ...real, ...bug }, readBugSeeds()[real.name]!.seed, 1))
  })

  for (const [code, error] of [
    ['exception', new TypeError('planted')],
    ['assertion', new InvariantError('planted')],
  ] as const) {
    it(`is not caught by an ${code}`, async () => {
      class FailingCore extends RaftCore {
        override step(): void {
          throw error
        }
      }
      const parts = (): typeof defaultParts => ({ ...defaultParts, createCore: (options) => new FailingCore(options) })
      expectOnly(code, await runMutation({ ...bug, parts }, 1, 1))
    })
  }
})

describe('an injected bug in the node simulator', () => {
  const run = (inject: InjectBug) => runNodeMutation({ ...bug, plan: 'plainWrites', inject }, 1, 1)

  it('is not caught by an invariant that it does not declare', async () => {
    expectOnly('R11', await run(nodeMutations.find(({ name }) => name === 'hard-state-dropped')!.inject))
  })

  const crashes: Record<string, InjectBug> = {
    'a method': (seams) => seams.replace(SimulatedDatabase, 'getSync', () => crash),
    'an asynchronous method': (seams) => seams.replace(Messenger, 'request', () => async () => crash()),
    'a getter': (seams) => seams.replaceGetter(StateStore, 'appliedIndex', crash),
    'a callback': (seams) =>
      seams.replace(Replica, 'propose', (propose) => {
        return function (data) {
          propose.call(this, data, crash)
        }
      }),
    'a returned object': (seams) =>
      seams.replace(SimulatedDatabase, 'batch', () => () => ({ put: crash, del: crash, write: crash })),
    'the injection itself': crash,
  }
  for (const [place, inject] of Object.entries(crashes)) {
    it(`is not caught by the consequences of a TypeError in ${place}`, async () => {
      const { propose } = Replica.prototype
      const outcome = await run(inject)
      expectOnly('exception', outcome)
      expect(outcome.others[0]!.message).to.include('TypeError: planted')
      expect(Replica.prototype.propose).to.equal(propose)
    })
  }
})

describe('the node simulator without an injected bug', () => {
  it('fails a run in which an assertion of the product fails, even if the error is handled', async () => {
    const seams = new Seams()
    seams.replace(StateStore, 'advance', (advance) => {
      return function (index) {
        expect(() => advance.call(this, -1)).to.throw(InvariantError)
        advance.call(this, index)
      }
    })
    const { violation } = await runNodeSimulation({ seed: 1 }).finally(() => seams.remove())
    expect(violation?.invariant).to.equal('assertion')
    expect(Object.getPrototypeOf(InvariantError)).to.equal(QuorateError)
  })
})
