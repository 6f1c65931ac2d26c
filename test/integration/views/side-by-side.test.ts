/**
 * Releases of an application on whole nodes in simulated time, beside real processes of quorate's last release. Writes
 * with and without indexes, builds, changed functions, shard moves, restores and the upgrade come in random orders. A
 * model (index-model.ts) predicts every refusal, and after each step a built index must agree with the data.
 */
import { expect } from 'chai'
import { z } from 'zod'
import { fromLatin1 } from '../../../src/base/bytes.js'
import type { Store } from '../../../src/index.js'
import { SimulatedRuntime } from '../../../src/testing/simulated-runtime.js'
import { currentRecords, emptyCatalog, type IndexRecord, parseCatalog } from '../../../src/view/indexes/catalog.js'
import { uniquePositionOf } from '../../../src/view/indexes/index-function.js'
import { baseOf, rootOf } from '../../../src/view/indexes/index-layout.js'
import { listIndexes, resetIndexes } from '../../../src/view/indexes/stored-indexes.js'
import { fc } from '../../support/fast-check.js'
import { type Build, lastRelease, releaseCommits, releasedBuild } from '../../support/released-build.js'
import { sized } from '../../support/thorough.js'
import { type Field, fields, IndexModel, indexKeyOf, type Process, type User, variants } from './index-model.js'
import { collect, keysOf, outcomeOf } from './support.js'
import { UpgradedCluster } from './upgraded-cluster.js'

const prefix = 'users/'
const root = rootOf(prefix)
const numbers = [0, 1, 2, 3, 4]
const schema = z.looseObject({ email: z.number(), handle: z.number() })

/** The ways to put a key without its indexes. */
const plainWrites = {
  put: (kv, key, value) => kv.put(prefix + key, value),
  batch: (kv, key, value) => kv.batch([{ put: prefix + key, value }]),
  txn: (kv, key, value) => kv.txn({ if: [{ key: prefix + key, version: 99 }], else: [{ put: prefix + key, value }] }),
  transaction: (kv, key, value) => kv.transaction((tx) => ['x', 'y', prefix + key].map((each) => tx.put(each, value))),
  view: (kv, key, value) => kv.view(prefix).put(key, JSON.parse(value)),
  'outer view': (kv, key, value) => kv.view('use').put(`rs/${key}`, JSON.parse(value)),
} satisfies Record<string, (kv: Store, key: string, value: string) => Promise<unknown>>
type PlainWrite = keyof typeof plainWrites

const actions = [
  ...(['write', 'write', 'write', 'write', 'write', 'plain', 'plain', 'plain', 'build', 'build', 'build'] as const),
  ...(['increment', 'race', 'abort', 'rollback', 'destroy', 'import', 'move', 'restore', 'upgrade'] as const),
  ...(['old write', 'old write', 'old build', 'old plain'] as const),
]
const small = fc.constantFrom(...numbers)
const step = fc.record({
  action: fc.constantFrom(...actions),
  key: fc.constantFrom(...'abcd'),
  user: fc.option(fc.record({ email: small, handle: small }, { noNullPrototype: true })),
  release: fc.constantFrom<0 | 1>(0, 1, 1),
  variant: fc.constantFrom(...variants),
  how: fc.constantFrom(...(Object.keys(plainWrites) as PlainWrite[])),
  /** Whether a build repairs, a race has a plain write, a restore upgrades, or shards move to the second group. */
  flag: fc.boolean(),
})
type Step = typeof step extends fc.Arbitrary<infer Value> ? Value : never

class Application {
  readonly model = new IndexModel()
  readonly #cluster: UpgradedCluster
  readonly #reached: Set<string>
  #onIndex = () => {}
  readonly #functions = {
    first: (user: User) => this.#observed(user.handle),
    reformatted: ({ handle }: User) => this.#observed(handle),
    changed: ({ handle }: User) => this.#observed(indexKeyOf('changed', handle)),
  }

  constructor(cluster: UpgradedCluster, reached: Set<string>) {
    this.#cluster = cluster
    this.#reached = reached
  }

  get #kv(): Store {
    return this.#cluster.client.kv
  }

  #observed(indexKey: number): number {
    this.#onIndex()
    return indexKey
  }

  #view({ release, variant }: Process, kv = this.#kv) {
    const first = kv.view<User>(prefix).withUniqueIndex('email', ({ email }) => email)
    const second = (first.withSchema(schema) as unknown as typeof first).withUniqueIndex(
      'handle',
      this.#functions[variant],
    )
    return release === 0 ? (first as typeof second) : second
  }

  /** The process that has the function of the index. */
  get #owner(): Process {
    return { release: 1, variant: this.model.variant }
  }

  async #expect(name: string, call: Promise<unknown>, ...allowed: string[]): Promise<string> {
    const outcome = await outcomeOf(call)
    expect(outcome, name).to.be.oneOf(allowed)
    this.#reached.add(`${name}: ${outcome}`)
    return outcome
  }

  #apply({ key, user }: Step, outcome: string): void {
    if (outcome === 'ok' && user === null) this.model.data.delete(key)
    else if (outcome === 'ok') this.model.data.set(key, user!)
  }

  #send(step: Step, kv = this.#kv): Promise<unknown> {
    const view = this.#view(step, kv)
    return step.user === null ? view.delete(step.key) : view.put(step.key, step.user)
  }

  #sendPlain({ how, key, user }: Step, kv = this.#kv): Promise<unknown> {
    return user === null ? kv.delete(prefix + key) : plainWrites[how](kv, key, JSON.stringify(user))
  }

  /** A process with another function writes only once its build has been refused, or has adopted the index. */
  async write(planned: Step, kv = this.#kv): Promise<void> {
    const step = this.model.isUnnoticed(planned.variant) ? { ...planned, variant: this.model.variant } : planned
    const allowed = this.model.prepareWrite(step, step.key, step.user)
    const name = step.release === 1 && this.model.isRefused(step.variant) ? 'write of a refused function' : 'write'
    this.#apply(step, await this.#expect(name, this.#send(step, kv), ...allowed))
  }

  async plain(step: Step, kv = this.#kv): Promise<void> {
    const name = step.user === null ? 'delete' : step.how
    const expected = step.user !== null && this.model.isAnyReady ? 'INDEX_MISMATCH' : 'ok'
    this.#apply(step, await this.#expect(name, this.#sendPlain(step, kv), expected))
  }

  async increment(): Promise<void> {
    const key = `${prefix}last id`
    await this.#expect('increment', this.#kv.increment(key), this.model.isAnyReady ? 'INDEX_MISMATCH' : 'ok')
    await this.#kv.delete(key)
  }

  async #records(): Promise<IndexRecord[]> {
    return currentRecords(parseCatalog(await this.#kv.get(root)) ?? emptyCatalog)
  }

  /** The entries of deleted values can stand in for missing ones, and the model knows none, so the store is asked. */
  async #missesEntry({ variant }: Process): Promise<boolean> {
    const record = (await this.#records()).find(({ name }) => name === 'handle')
    if (record === undefined) return false
    const isListed = async ([key, { handle }]: [string, User]) => {
      const name = baseOf(root, record) + uniquePositionOf(indexKeyOf(variant, handle))
      return String((await this.#kv.get(fromLatin1(name)))?.value) === key
    }
    return (await Promise.all([...this.model.data].map(isListed))).includes(false)
  }

  async build(step: Step, kv = this.#kv): Promise<void> {
    const { model } = this
    const isOther = step.release === 1 && model.states.handle === 'ready' && step.variant !== model.variant
    const name = `${step.flag ? 'repair' : 'build'}${isOther && model.data.size > 0 ? ` with ${step.variant}` : ''}`
    const expected = model.build(step, step.flag, await this.#missesEntry(step))
    await this.#expect(name, this.#view(step, kv).buildIndexes({ repair: step.flag }), expected)
  }

  /** Two builds run beside a write. */
  async race(planned: Step): Promise<void> {
    const { model } = this
    const step = { ...planned, variant: model.variant }
    const isPlain = step.flag
    const building = model.begin(this.#owner)
    const builds = Promise.all([0, 1].map(() => outcomeOf(this.#view(this.#owner).buildIndexes())))
    const refusals = isPlain ? [] : ['NOT_UNIQUE', 'INDEX_NOT_READY']
    const write = isPlain ? this.#sendPlain(step) : this.#send(step)
    this.#apply(step, await this.#expect('write beside builds', write, 'ok', 'INDEX_MISMATCH', ...refusals))
    expect(['ok', 'NOT_UNIQUE']).to.include.members(await builds)
    if ((await builds).includes('ok')) model.complete(this.#owner)
    else model.fail(building, 'NOT_UNIQUE')
  }

  async abort(): Promise<void> {
    const { model } = this
    if (model.states.handle === 'ready' || model.data.size === 0) return
    const controller = new AbortController()
    this.#onIndex = () => controller.abort(Object.assign(new Error('aborted'), { code: 'aborted' }))
    const build = this.#view(this.#owner).buildIndexes({ signal: controller.signal })
    await this.#expect('build', build, model.fail(model.begin(this.#owner), 'aborted'))
  }

  async rollback(): Promise<void> {
    const exists = this.model.states.handle !== 'absent'
    expect(await this.#view({ ...this.#owner, release: 0 }).dropIndex('handle')).to.equal(exists)
    if (exists) this.model.dropHandle()
  }

  async destroy(step: Step): Promise<void> {
    expect(await (step.flag ? this.#kv.clear({ prefix }) : this.#view(step).destroy())).to.equal(this.model.data.size)
    this.model.erase()
  }

  async import(step: Step): Promise<void> {
    const { model } = this
    await resetIndexes(this.#kv, prefix, {})
    const built = fields.filter((field) => model.states[field] === 'ready')
    model.fail(built, 'ok')
    await this.plain(step)
  }

  async move(step: Step): Promise<void> {
    await this.#cluster.gather(step.flag ? 2 : 1)
    await this.#checkGuards('move')
  }

  async restore(step: Step): Promise<void> {
    await this.#cluster.restore(step.flag || this.#cluster.isUpgraded)
    await this.#checkGuards('restore')
  }

  async upgrade(): Promise<void> {
    if (this.#cluster.isUpgraded) return
    await this.#cluster.upgrade()
    await this.#checkGuards('upgrade')
  }

  /** These keys are spread over the shards. */
  async #checkGuards(event: string): Promise<void> {
    if (!this.model.isAnyReady) return
    for (const key of 'abcdefgh')
      await this.#expect(`put after ${event}`, this.#kv.put(prefix + key, '{}'), 'INDEX_MISMATCH')
  }

  'old write'(step: Step): Promise<void> {
    return this.#cluster.withOldClient(({ kv }) => this.write(step, kv))
  }

  'old build'(step: Step): Promise<void> {
    return this.#cluster.withOldClient(({ kv }) => this.build(step, kv))
  }

  'old plain'(step: Step): Promise<void> {
    return this.#cluster.withOldClient(({ kv }) => this.plain(step, kv))
  }

  async #checkStates(): Promise<void> {
    const listed = await collect(listIndexes(this.#kv, prefix, {}))
    const stateOf = (field: Field) => listed.find(({ name }) => name === field)?.state ?? 'absent'
    expect({ email: stateOf('email'), handle: stateOf('handle') }).to.deep.equal(this.model.states)
  }

  async check(): Promise<void> {
    const { model } = this
    const stored = await collect(this.#kv.view<User>(prefix).scan())
    expect(new Map(stored.map(({ key, value }) => [key, value]))).to.deep.equal(model.data)
    const known = variants.filter((variant) => !model.isUnnoticed(variant))
    await Promise.all([
      this.#checkStates(),
      this.#checkIndex('email', 'first'),
      ...known.map((variant) => this.#checkIndex('handle', variant)),
    ])
  }

  async #checkIndex(field: Field, variant: Process['variant']): Promise<void> {
    const { data, states } = this.model
    const index = this.#view({ release: 1, variant }).indexes[field]
    if (states[field] !== 'ready' && data.size > 0)
      return void (await this.#expect('lookup', index.get(0), 'INDEX_NOT_READY'))
    if (states[field] === 'ready' && field === 'handle' && this.model.isRefused(variant))
      return void (await this.#expect('lookup', index.get(0), 'INDEX_MISMATCH'))
    expect(this.model.hasDuplicates(field), `duplicates of ${field}`).to.equal(false)
    const expected = numbers.map((number) => [...data].find(([, user]) => user[field] === number)?.[0])
    const found = await Promise.all(numbers.map((number) => index.get(indexKeyOf(variant, number))))
    expect(
      found.map((entry) => entry?.key),
      `${field} by ${variant}`,
    ).to.deep.equal(expected)
    expect(await keysOf(index.scan())).to.have.members([...data.keys()])
  }
}

/** Runs steps on a new cluster, and adds the calls that were made, with their outcomes, to `reached`. */
async function run(old: Build, seed: number, isUpgraded: boolean, steps: readonly Step[], reached = new Set<string>()) {
  const runtime = new SimulatedRuntime({ seed })
  const cluster = new UpgradedCluster(runtime, old)
  const application = new Application(cluster, reached)
  const scenario = async () => {
    await cluster.open(isUpgraded)
    for (const [at, each] of steps.entries()) {
      try {
        await application[each.action](each)
        await application.check()
      } catch (error) {
        throw Object.assign(error as Error, { message: `Step ${at}, ${JSON.stringify(each)}: ${error}` })
      }
    }
  }
  await runtime.settle(scenario, { maxSimulatedMs: 600_000 }).finally(() => runtime.settle(cluster.close()))
}

const defaults = { key: 'a', release: 1, variant: 'first', how: 'put', flag: false } as const
const by = (action: Step['action'], number: number, rest: Partial<Step> = {}): Step => ({
  ...defaults,
  action,
  user: { email: number, handle: number },
  ...rest,
})
const everyPlainWrite = (Object.keys(plainWrites) as PlainWrite[]).map((how) => by('plain', 1, { how }))

/** Each tour has the outcomes that it must reach, so that no kind of step depends on chance. */
const tours: Record<string, { isUpgraded: boolean; steps: Step[]; reaches: string[] }> = {
  'plain writes': {
    isUpgraded: true,
    steps: [
      ...[...everyPlainWrite, by('increment', 0), by('write', 2, { key: 'b' }), by('abort', 0), by('build', 0)],
      ...[...everyPlainWrite, by('increment', 0), by('write', 1, { key: 'b' }), by('plain', 0, { user: null })],
      ...[by('import', 1), by('plain', 1, { key: 'b' }), by('build', 0), by('race', 2, { flag: true })],
      ...[by('rollback', 0), by('destroy', 0), by('plain', 0)],
    ],
    reaches: [
      ...[...Object.keys(plainWrites), 'increment'].flatMap((how) => [`${how}: ok`, `${how}: INDEX_MISMATCH`]),
      ...['write: INDEX_NOT_READY', 'write: NOT_UNIQUE', 'delete: ok', 'build: aborted', 'build: NOT_UNIQUE'],
    ],
  },
  'changed functions': {
    isUpgraded: true,
    steps: [
      ...[by('write', 1), by('build', 0, { variant: 'reformatted' }), by('write', 2, { key: 'b' })],
      ...[by('build', 0, { variant: 'changed' }), by('write', 3, { variant: 'changed' }), by('write', 3)],
      ...[by('build', 0, { variant: 'changed', flag: true }), by('write', 1, { variant: 'reformatted' })],
      ...[by('write', 1, { variant: 'changed' }), by('restore', 0)],
    ],
    reaches: [
      ...['build with reformatted: ok', 'build with changed: INDEX_MISMATCH', 'repair with changed: ok'],
      ...['write of a refused function: INDEX_MISMATCH', 'lookup: INDEX_MISMATCH'],
    ],
  },
  'shard moves and a restore': {
    isUpgraded: true,
    steps: [by('move', 0), by('write', 1), by('move', 0, { flag: true }), by('restore', 0), by('write', 2)],
    reaches: ['put after move: INDEX_MISMATCH', 'put after restore: INDEX_MISMATCH'],
  },
  'an upgrade from the last release': {
    isUpgraded: false,
    steps: [
      ...[by('old write', 1), by('plain', 2, { key: 'b' }), by('restore', 0), by('upgrade', 0), by('old write', 3)],
      ...[by('old plain', 4, { key: 'c' }), by('old plain', 4, { key: 'd', how: 'transaction' })],
      ...[by('old write', 0, { release: 0 }), by('destroy', 0), by('old build', 0), by('plain', 1)],
      ...[by('destroy', 0), by('old write', 1), by('write', 2), by('plain', 3)],
    ],
    reaches: [
      ...['put after restore: INDEX_MISMATCH', 'put after upgrade: INDEX_MISMATCH', 'put: INDEX_MISMATCH'],
      ...['transaction: INDEX_MISMATCH', 'write: ok', 'write: INDEX_MISMATCH', 'build: ok'],
    ],
  },
}

describe('releases of an application beside the last release of quorate', () => {
  let old: Build
  before(async function () {
    this.timeout(120_000)
    old = await releasedBuild(this, releaseCommits[lastRelease])
  })

  for (const [name, { isUpgraded, steps, reaches }] of Object.entries(tours))
    it(`agree with a model through ${name}`, async () => {
      const reached = new Set<string>()
      await run(old, 1, isUpgraded, steps, reached)
      expect([...reached]).to.include.members(reaches)
    })

  it('agree with a model through random steps', async function () {
    this.timeout(600_000)
    const steps = fc.array(step, { minLength: 24, maxLength: 24 })
    const property = fc.property(fc.nat(), fc.boolean(), steps, (seed, isUpgraded, taken) =>
      run(old, seed, isUpgraded, taken),
    )
    await fc.assert(property, { numRuns: sized(8, 60), endOnFailure: true })
  })
})
