/** Tests how the settings of a queue are checked, merged, stored and cached. */
import { expect } from 'chai'
import { InvalidArgumentError, UnavailableError } from '../../src/base/errors.js'
import type { Runtime } from '../../src/base/runtime.js'
import { applyChanges, checkConfigure } from '../../src/queue/limits/changes.js'
import { StoredConfiguration } from '../../src/queue/limits/configuration.js'
import { QueueRecords } from '../../src/queue/records.js'
import { openMemory } from '../../src/testing/index.js'
import type { Store } from '../../src/view/store.js'
import { failureOf } from '../support/conditions.js'
import { simulate } from './support/simulation.js'

const rate = { max: 5, perMs: 1000 }
const open = (kv: Store, runtime: Runtime) => new StoredConfiguration(new QueueRecords(kv, 'work'), runtime)

/** Passes each response to `onResponse`, which may delay or replace it. Returns the keys that have been read. */
function interceptReads(kv: Store, onResponse: (key: string) => unknown = () => {}): string[] {
  const keys: string[] = []
  const get = kv.get.bind(kv)
  kv.get = async (key, options) => {
    keys.push(String(key))
    const entry = await get(key, options)
    await onResponse(String(key))
    return entry
  }
  return keys
}

describe('the options of configure', () => {
  const refusals: [unknown, string][] = [
    [null, 'the options'],
    [{ pause: true }, 'did you mean `paused`'],
    [{ paused: 1 }, '`paused`'],
    [{ group: undefined, paused: true }, '`group` is undefined'],
    [{ group: null }, '`group`'],
    [{ group: 'a', perGroup: null }, 'either `group` or `perGroup`'],
    [{ concurrency: 0 }, '`concurrency`'],
    [{ concurrency: 1.5 }, '`concurrency`'],
    [{ concurrency: '2' }, '`concurrency`'],
    [{ concurrency: 100_001 }, 'from 1 to 100000'],
    [{ group: 'a', concurrency: 1001 }, 'from 1 to 1000,'],
    [{ perGroup: { concurrency: 1001 } }, '`perGroup.concurrency`'],
    [{ perGroup: { paused: true } }, '`paused` in `perGroup`'],
    [{ perGroup: { rate: { max: 0, perMs: 1 } } }, '`perGroup.rate.max`'],
    [{ rate: 5 }, '`rate`'],
    [{ rate: { max: 5 } }, '`rate.perMs`'],
    [{ rate: { max: 5, duration: 1000 } }, '`duration` in `rate`'],
    [{ rate: { max: Number.POSITIVE_INFINITY, perMs: 1 } }, '`rate.max`'],
    [{ rate: { max: 1, perMs: Number.NaN } }, '`rate.perMs`'],
    [{ rate: { max: 1, perMs: 4e10 } }, '`rate.perMs`'],
  ]

  it('are refused with the name of the option', () => {
    for (const [options, message] of refusals)
      expect(() => checkConfigure(options), message).to.throw(InvalidArgumentError, message)
  })

  it('are copied deeply', () => {
    const options = { concurrency: 100_000, rate: null, perGroup: { concurrency: null, rate: { ...rate } } }
    const copy = checkConfigure(options)
    options.perGroup.rate.max = 0
    expect(copy).to.deep.equal({ concurrency: 100_000, rate: null, perGroup: { concurrency: null, rate } })
  })

  it('keep what they omit, and remove what is null', () => {
    const stored = { paused: true, concurrency: 3, rate, perGroup: { concurrency: 2, rate } }
    expect(applyChanges(stored, { group: 'a', timeoutMs: 1, rate: undefined })).to.deep.equal(stored)
    const changed = applyChanges(stored, { paused: false, rate: null, concurrency: 4, perGroup: { concurrency: null } })
    expect(changed).to.deep.equal({ concurrency: 4, perGroup: { rate } })
    expect(applyChanges(changed, { perGroup: null })).to.deep.equal({ concurrency: 4 })
    expect(applyChanges(changed, { concurrency: null, perGroup: { rate: null } })).to.equal(undefined)
  })
})

describe('the stored settings of a queue', () => {
  it('are written only where they differ, and deleted when they are empty', () =>
    simulate(async ({ runtime, kv }) => {
      const settings = open(kv, runtime)
      const revisions = async () => (await Array.fromAsync(kv.scan())).map(({ revision }) => revision)
      expect(await settings.change({ rate })).to.deep.equal({ before: {}, after: { rate } })
      const written = await revisions()
      expect(written).to.have.length(8)
      await settings.change(checkConfigure({ rate: { perMs: 1000, max: 5 }, paused: false }))
      expect(await revisions()).to.deep.equal(written)
      expect(await settings.change({ rate: null })).to.deep.equal({ before: { rate }, after: {} })
      expect(await revisions()).to.deep.equal([])
    }))

  it('are never stale once a change has resolved, even on a slow clock without events', () =>
    simulate(async ({ runtime, kv, connect }) => {
      const process = runtime.process('reader', { clockRate: 0.9 })
      const client = connect(process)
      const reader = open(client, process)
      for (let concurrency = 1; concurrency <= 20; concurrency++) {
        const changed = open(kv, runtime).change({ concurrency })
        // The last read before the commit is the one that stays fresh the longest.
        await runtime.sleep(concurrency)
        await reader.current()
        await changed
        expect(await reader.current()).to.deep.equal({ concurrency })
        await runtime.sleep(200)
      }
    }))

  it('are never stale on a manual clock, for which a change does not wait', async () => {
    await using store = await openMemory()
    const [writer, reader] = [store.kv, store.connect().kv].map((kv) => open(kv, kv.context.runtime))
    await reader!.current()
    await writer!.change({ paused: true })
    expect(reader!.peek()).to.equal(undefined)
    expect(await reader!.current()).to.deep.equal({ paused: true })
  })

  it('stay fresh with few reads while they are used, and cost none otherwise', () =>
    simulate(async ({ runtime, kv }) => {
      const reads = interceptReads(kv)
      const settings = open(kv, runtime)
      await Promise.all([settings.current(), settings.current()])
      await runtime.sleep(10_000)
      expect(reads).to.have.length(1)
      await settings.current()
      for (let step = 0; step < 200; step++) {
        await runtime.sleep(5)
        expect(settings.peek()).to.deep.equal({})
      }
      expect(reads.length).to.be.at.most(23)
    }))

  it('are read again if they have changed during a slow read', () =>
    simulate(async ({ runtime, kv, connect }) => {
      const client = connect(runtime)
      const reads = interceptReads(client, () => reads.length === 1 && open(kv, runtime).change({ paused: true }))
      expect(await open(client, runtime).current()).to.deep.equal({ paused: true })
    }))

  it('are read again if an event has arrived during the read', () =>
    simulate(async ({ runtime, kv }) => {
      const settings = open(kv, runtime)
      const reads = interceptReads(kv, async (key) => {
        if (reads.length > 1) return
        await kv.put(key, '{"paused":true}')
        settings.invalidate()
      })
      expect(await settings.current()).to.deep.equal({ paused: true })
    }))

  it('are usable although every read takes seconds', () =>
    simulate(async ({ runtime, kv }) => {
      interceptReads(kv, () => runtime.sleep(3000))
      const settings = open(kv, runtime)
      expect(await failureOf(settings.current({ timeoutMs: 10 }))).to.be.instanceOf(UnavailableError)
      await settings.current()
      expect(settings.peek()).to.deep.equal({})
    }))

  for (const [fault, respond] of [
    ['silent', () => new Promise(() => {})],
    ['refused', () => Promise.reject(new UnavailableError('The group has no leader', 'TIMEOUT'))],
  ] as const)
    it(`come from the last copy if the others are ${fault}`, () =>
      simulate(async ({ runtime, kv }) => {
        const settings = open(kv, runtime)
        await settings.change({ rate })
        const reads = interceptReads(kv, (key) => key.endsWith('{7}') || respond())
        expect(await settings.current()).to.deep.equal({ rate })
        reads.length = 0
        settings.invalidate()
        await settings.current()
        expect(reads).to.deep.equal(['queues/work/config/{7}'])
      }))

  it('are not guessed if no copy can be read', () =>
    simulate(async ({ runtime, kv }) => {
      const settings = open(kv, runtime)
      kv.cut = 'both'
      expect(await failureOf(settings.current())).to.be.instanceOf(UnavailableError)
      expect(settings.peek()).to.equal(undefined)
    }))
})
