/**
 * Two releases of an application on whole nodes in simulated time, in random orders of builds, failures, rollbacks,
 * clears, imports and writes. The second release adds a unique index, whose state a model predicts.
 */
import { expect } from 'chai'
import { z } from 'zod'
import { resetIndexes } from '../../../src/command/transfer/indexes.js'
import type { Store } from '../../../src/index.js'
import { withSimulatedCluster } from '../../cluster/check/support.js'
import { fc } from '../../support/fast-check.js'
import { sized } from '../../support/thorough.js'
import { collect, keysOf, outcomeOf } from './support.js'

const User = z.looseObject({ email: z.number(), handle: z.number(), plan: z.string().default('free') })
type User = z.input<typeof User>

const small = fc.nat(4)
const write = fc.record({
  key: fc.constantFrom(...'abcd'),
  user: fc.option(fc.record({ email: small, handle: small })),
  release: fc.constantFrom(0, 1),
})
const action = fc.constantFrom(
  ...Array<string>(8).fill('write'),
  'build',
  'race',
  'abort',
  'start',
  'rollback',
  'destroy',
  'clear',
  'bypass',
  'import',
)
type Write = typeof write extends fc.Arbitrary<infer Value> ? Value : never

class Application {
  readonly data = new Map<string, User>()
  /** `lapsed` was complete until the first release wrote, or its catalog was erased. */
  state: 'no catalog' | 'absent' | 'provisional' | 'lapsed' | 'failed' | 'ready' = 'no catalog'
  /** Whether the index has vanished with the catalog while it was enforced. */
  isErased = false
  onIndex = () => {}
  readonly kv
  readonly plain
  readonly releases

  constructor(kv: Store, prefix: string) {
    const first = kv.view<User>(prefix).withUniqueIndex('email', ({ email }) => email)
    const handleOf = ({ handle }: User) => {
      this.onIndex()
      return handle
    }
    this.kv = kv
    this.plain = kv.view<User>(prefix)
    this.releases = [
      first,
      (first.withSchema(User) as unknown as typeof first).withUniqueIndex('handle', handleOf),
    ] as const
  }

  async send({ key, user, release }: Write) {
    const view = this.releases[release]!
    const outcome = await outcomeOf(user === null ? view.delete(key) : view.put(key, user))
    if (outcome === 'ok' && user !== null) this.data.set(key, user)
    if (outcome === 'ok' && user === null) this.data.delete(key)
    return outcome
  }

  restores({ release }: Pick<Write, 'release'>) {
    return this.isErased && this.state === 'absent' && release === 1
  }

  allowedOutcomes({ key, user, release }: Write) {
    const state = this.restores({ release }) ? 'lapsed' : this.state
    const isTaken = (field: 'email' | 'handle') =>
      [...this.data].some(([other, value]) => other !== key && value[field] === user?.[field])
    if (release === 0 && state === 'ready') return ['INDEX_MISMATCH']
    if (isTaken('email')) return ['NOT_UNIQUE']
    if (release === 0 || !isTaken('handle') || state === 'absent') return ['ok']
    const isClaim = this.data.get(key)?.handle !== user!.handle
    return state === 'failed' || (state === 'lapsed' && !isClaim) ? ['ok', 'NOT_UNIQUE'] : ['NOT_UNIQUE']
  }

  async write(change: Write) {
    const allowed = this.allowedOutcomes(change)
    const outcome = await this.send(change)
    expect(outcome, this.state).to.be.oneOf(allowed)
    if (this.state === 'no catalog') this.state = change.release === 0 ? 'absent' : 'provisional'
    else if (this.state === 'provisional' && change.release === 0 && outcome === 'ok') this.state = 'lapsed'
    else if (this.restores(change) && outcome === 'ok') this.state = 'lapsed'
  }

  get hasDuplicates() {
    return new Set([...this.data.values()].map(({ handle }) => handle)).size < this.data.size
  }

  afterBuild(outcome: unknown) {
    if (outcome === 'ok') this.state = 'ready'
    else if (this.state !== 'lapsed' && this.state !== 'provisional') this.state = 'failed'
  }

  async erase(deleted: Promise<number>) {
    expect(await deleted).to.equal(this.data.size)
    this.data.clear()
    this.isErased ||= ['provisional', 'lapsed', 'ready'].includes(this.state)
    this.state = 'no catalog'
  }

  /** Stores a value without entries. Returns a write of another key that has the same handle. */
  async putUnindexed(): Promise<Write> {
    const free = (field: 'email' | 'handle') =>
      [0, 1, 2, 3, 4].find((value) => [...this.data.values()].every((user) => user[field] !== value))!
    const user = { email: free('email'), handle: free('handle') }
    await this.plain.put('a', user)
    this.data.set('a', user)
    return { key: 'b', user: { ...user, email: free('email') }, release: 1 }
  }

  async run(name: string, change: Write) {
    const [first, second] = this.releases
    if (name === 'write') await this.write(change)
    else if (name === 'build') {
      const outcome = await outcomeOf(second.buildIndexes({ repair: change.release === 0 }))
      expect(outcome).to.equal(this.hasDuplicates ? 'NOT_UNIQUE' : 'ok')
      this.afterBuild(outcome)
    } else if (name === 'race') {
      // The model could not tell whether the write or a build has brought back an erased index.
      if (this.restores(change)) return this.write(change)
      const builds = Promise.all([outcomeOf(second.buildIndexes()), outcomeOf(second.buildIndexes())])
      const outcome = await this.send(change)
      expect(outcome).to.be.oneOf(['ok', 'NOT_UNIQUE', 'INDEX_MISMATCH'])
      if (this.state === 'provisional' && change.release === 0 && outcome === 'ok') this.state = 'lapsed'
      expect(['ok', 'NOT_UNIQUE']).to.include.members(await builds)
      this.afterBuild((await builds).includes('ok') ? 'ok' : 'failed')
    } else if (name === 'abort') {
      const controller = new AbortController()
      this.onIndex = () => controller.abort()
      this.afterBuild(await outcomeOf(second.buildIndexes({ signal: controller.signal })))
    } else if (name === 'start') {
      expect(await outcomeOf(first.buildIndexes())).to.equal(this.state === 'ready' ? 'INDEX_MISMATCH' : 'ok')
      if (this.state === 'no catalog') this.state = 'absent'
    } else if (name === 'rollback') {
      if (await first.dropIndex('handle')) this.state = 'absent'
    } else if (name === 'destroy') await this.erase(first.destroy())
    else await this.runWithoutIndexes(name, { ...change, release: 1 })
  }

  async runWithoutIndexes(name: string, change: Write) {
    const { kv, plain } = this
    if (name === 'clear') {
      await this.erase(kv.clear({ prefix: plain.prefix }))
      await plain.increment('last id')
      await this.write(change)
      await plain.delete('last id')
    } else if (name === 'bypass' && this.state === 'provisional') {
      // The email index may be built already, and then only a repair would find the value.
      await this.releases[0].dropIndex('email')
      const duplicate = await this.putUnindexed()
      await this.run('build', change)
      await this.write(duplicate)
    } else if (name === 'import' && this.state === 'ready') {
      const duplicate = await this.putUnindexed()
      await resetIndexes(kv, Buffer.from(plain.prefix), {})
      await this.write(duplicate)
      await this.run('build', change)
    }
  }

  async check() {
    if (this.state !== 'no catalog' && this.state !== 'absent') this.isErased = false
    const isReady = ['no catalog', 'provisional', 'ready'].includes(this.state)
    if (isReady) expect(this.hasDuplicates).to.equal(false)
    expect(await collect(this.releases[0].keys())).to.have.members([...this.data.keys()])
    const { indexes } = this.releases[1]
    const check = async (field: 'email' | 'handle') => {
      if (field === 'handle' && !isReady)
        return expect(await outcomeOf(indexes.handle.get(0))).to.equal('INDEX_NOT_READY')
      const expected = [0, 1, 2, 3, 4].map((value) => [...this.data].find(([, user]) => user[field] === value)?.[0])
      const found = await Promise.all(expected.map((_, value) => indexes[field].get(value)))
      expect(found.map((entry) => entry?.key)).to.deep.equal(expected)
      return expect(await keysOf(indexes[field].scan())).to.deep.equal(expected.filter(Boolean))
    }
    await Promise.all([check('email'), check('handle')])
  }
}

describe('two releases of an application', () => {
  it('agree with a model through builds, failures and rollbacks', () =>
    withSimulatedCluster(
      'abc',
      async (cluster) => {
        const client = await cluster.openClient()
        const states = new Set<string>()
        let runs = 0
        const steps = fc.array(fc.tuple(action, write), { minLength: 16, maxLength: 16 })
        const property = fc.asyncProperty(steps, async (all) => {
          const application = new Application(client.kv, `users ${runs++}/`)
          for (const [name, change] of all) {
            await application.run(name, change)
            await application.check()
            states.add(application.state)
          }
        })
        const by = (release: 0 | 1, key: string, email: number) => ({ key, user: { email, handle: 0 }, release })
        const tour: [string, Write][] = [
          ['write', by(1, 'a', 0)],
          ['write', by(0, 'b', 1)],
          ...['rollback', 'build', 'destroy', 'build', 'clear', 'bypass', 'import', 'destroy'].map(
            (name): [string, Write] => [name, by(1, 'a', 0)],
          ),
          ['write', by(0, 'a', 0)],
          ['write', by(1, 'b', 1)],
        ]
        await fc.assert(property, { numRuns: sized(6, 20), endOnFailure: true, examples: [[tour]] })
        expect(states).to.have.length(6)
      },
      { groups: 2 },
    ))
})
