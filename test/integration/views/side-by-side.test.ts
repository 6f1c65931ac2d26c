/**
 * Two releases of an application on real nodes, each with this library and with 170a57d, in random orders of builds,
 * failures, rollbacks and writes. The second release adds a unique index, whose state a model predicts.
 */
import { expect } from 'chai'
import { z } from 'zod'
import type { Store } from '../../../src/index.js'
import { fc } from '../../support/fast-check.js'
import { ProxiedCluster } from '../../support/proxied-cluster.js'
import { currentBuild, releasedBuild } from '../../support/released-build.js'
import { collect, keysOf, outcomeOf } from './support.js'

const User = z.looseObject({ email: z.number(), handle: z.number(), plan: z.string().default('free') })
type User = z.input<typeof User>

const small = fc.nat(4)
const write = fc.record({
  key: fc.constantFrom(...'abcd'),
  user: fc.option(fc.record({ email: small, handle: small })),
  release: fc.constantFrom(0, 1),
  isOld: fc.constantFrom(false, false, true),
})
const action = fc.constantFrom(
  ...Array<string>(8).fill('write'),
  'build',
  'race',
  'abort',
  'start',
  'rollback',
  'destroy',
)
type Write = typeof write extends fc.Arbitrary<infer Value> ? Value : never

class Application {
  readonly data = new Map<string, User>()
  /** `lapsed` was provisional until the first release wrote. */
  state: 'no catalog' | 'absent' | 'provisional' | 'lapsed' | 'failed' | 'ready' = 'no catalog'
  onIndex = () => {}
  readonly current
  readonly old

  constructor(kv: Store, oldKv: Store, prefix: string) {
    const releasesOf = (store: Store) => {
      const first = store.view<User>(prefix).withUniqueIndex('email', ({ email }) => email)
      const typed = store === kv ? (first.withSchema(User) as unknown as typeof first) : first
      const handleOf = ({ handle }: User) => {
        this.onIndex()
        return handle
      }
      return [first, typed.withUniqueIndex('handle', handleOf)] as const
    }
    this.current = releasesOf(kv)
    this.old = releasesOf(oldKv)
  }

  async send({ key, user, release, isOld }: Write) {
    const view = (isOld ? this.old : this.current)[release]!
    const outcome = await outcomeOf(user === null ? view.delete(key) : view.put(key, user))
    if (outcome === 'ok' && user !== null) this.data.set(key, user)
    if (outcome === 'ok' && user === null) this.data.delete(key)
    return outcome
  }

  allowedOutcomes({ key, user, release, isOld }: Write) {
    const { state } = this
    const isTaken = (field: 'email' | 'handle') =>
      [...this.data].some(([other, value]) => other !== key && value[field] === user?.[field])
    if (release === 0 && (state === 'ready' || (state === 'provisional' && isOld))) return ['INDEX_MISMATCH']
    if (isTaken('email')) return ['NOT_UNIQUE']
    if (release === 0 || !isTaken('handle') || state === 'absent') return ['ok']
    const isClaim = !isOld && this.data.get(key)?.handle !== user!.handle
    return state === 'failed' || (state === 'lapsed' && !isClaim) ? ['ok', 'NOT_UNIQUE'] : ['NOT_UNIQUE']
  }

  async write(change: Write) {
    const allowed = this.allowedOutcomes(change)
    const outcome = await this.send(change)
    expect(outcome, this.state).to.be.oneOf(allowed)
    if (this.state === 'no catalog')
      this.state = change.release === 0 ? 'absent' : change.isOld ? 'ready' : 'provisional'
    else if (this.state === 'provisional' && change.release === 0 && outcome === 'ok') this.state = 'lapsed'
  }

  get hasDuplicates() {
    return new Set([...this.data.values()].map(({ handle }) => handle)).size < this.data.size
  }

  afterBuild(outcome: unknown) {
    this.state = outcome === 'ok' ? 'ready' : this.state === 'lapsed' ? 'lapsed' : 'failed'
  }

  async run(name: string, change: Write) {
    const [first, second] = this.current
    if (name === 'write') await this.write(change)
    else if (name === 'build') {
      // A failed build of 170a57d releases nobody, and it cannot confirm a provisional index.
      const isOld = change.isOld && !this.hasDuplicates && this.state !== 'provisional'
      const outcome = await outcomeOf((isOld ? this.old[1] : second).buildIndexes({ repair: change.release === 0 }))
      expect(outcome).to.equal(this.hasDuplicates ? 'NOT_UNIQUE' : 'ok')
      this.afterBuild(outcome)
    } else if (name === 'race') {
      const builds = Promise.all([outcomeOf(second.buildIndexes()), outcomeOf(second.buildIndexes())])
      expect(await this.send(change)).to.be.oneOf(['ok', 'NOT_UNIQUE', 'INDEX_MISMATCH'])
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
      if (await (change.isOld ? this.old[0] : first).dropIndex('handle')) this.state = 'absent'
    } else {
      expect(await first.destroy()).to.equal(this.data.size)
      this.data.clear()
      this.state = 'no catalog'
    }
  }

  async check() {
    const isReady = ['no catalog', 'provisional', 'ready'].includes(this.state)
    if (isReady) expect(this.hasDuplicates).to.equal(false)
    expect(await collect(this.current[0].keys())).to.have.members([...this.data.keys()])
    const check = async ({ indexes }: (typeof this.current)[1], field: 'email' | 'handle') => {
      if (field === 'handle' && !isReady)
        return expect(await outcomeOf(indexes.handle.get(0))).to.equal('INDEX_NOT_READY')
      const expected = [0, 1, 2, 3, 4].map((value) => [...this.data].find(([, user]) => user[field] === value)?.[0])
      const found = await Promise.all(expected.map((_, value) => indexes[field].get(value)))
      expect(found.map((entry) => entry?.key)).to.deep.equal(expected)
      return expect(await keysOf(indexes[field].scan())).to.deep.equal(expected.filter(Boolean))
    }
    await Promise.all([this.current[1], this.old[1]].flatMap((view) => [check(view, 'email'), check(view, 'handle')]))
  }
}

describe('two releases of an application', () => {
  for (const nodes of ['this release', '170a57d'])
    it(`agree with a model through builds, failures and rollbacks, on nodes of ${nodes}`, async function () {
      const old = await releasedBuild(this, '170a57d')
      await ProxiedCluster.run([...'abc'], async (cluster) => {
        await Promise.all([...'abc'].map((id) => cluster.start(id, nodes === '170a57d' ? old : currentBuild)))
        const [client, oldClient] = [await cluster.openClient(), await cluster.openClient({}, old)]
        const states = new Set<string>()
        let runs = 0
        const steps = fc.array(fc.tuple(action, write), { minLength: 16, maxLength: 16 })
        const property = fc.asyncProperty(steps, async (all) => {
          const application = new Application(client.kv, oldClient.kv, `users ${runs++}/`)
          for (const [name, change] of all) {
            await application.run(name, change)
            await application.check()
            states.add(application.state)
          }
        })
        const by = (release: 0 | 1, key: string, email: number) => ({
          key,
          user: { email, handle: 0 },
          release,
          isOld: false,
        })
        const tour: [string, Write][] = [
          ['write', by(1, 'a', 0)],
          ['write', by(0, 'b', 1)],
          ...['rollback', 'build', 'destroy', 'build'].map((name): [string, Write] => [name, by(1, 'a', 0)]),
        ]
        await fc.assert(property, { numRuns: 20, examples: [[tour]] })
        expect(states).to.have.length(6)
      })
    })
})
