/**
 * Tests the option validation of every public call: unknown names and wrong types are rejected, and documented options
 * are accepted.
 */
import { expect } from 'chai'
import { optionTable } from '../../../scripts/reference/option-table.js'
import { likelyName } from '../../../src/base/options/messages.js'
import { checkOptions } from '../../../src/base/options/options.js'
import { InvalidArgumentError, type PutOptions, type WaitOptions } from '../../../src/index.js'
import { calls, isLevelCall, runWith, valuesOf } from './calls.js'
import { failureOf, useFixture } from './fixture.js'

const allNames = [...new Set(Object.values(optionTable).flatMap((shape) => Object.keys(shape)))]

describe('options', () => {
  const fixture = useFixture()

  for (const call of calls) {
    const { name, shape } = call
    if (shape === undefined || isLevelCall(call)) continue
    const failureWith = (change: (options: object) => unknown) => failureOf(() => runWith(call, fixture(), change))

    it(`${name} rejects an unknown option among valid ones`, async () => {
      const error = await failureWith((options) => ({ ...options, neverHeardOf: 1 }))
      expect(error, String(error)).to.be.instanceOf(InvalidArgumentError)
      expect(error!.message).to.include('`neverHeardOf`')
    })

    it(`${name} rejects every option of another call, even if it is undefined`, async () => {
      const accepted: string[] = []
      for (const option of allNames.filter((each) => !(each in shape))) {
        const error = await failureWith((options) => ({ ...options, [option]: undefined }))
        if (!error?.message.includes(`Unknown option \`${option}\``)) accepted.push(`${option}: ${error}`)
      }
      expect(accepted).to.deep.equal([])
    })

    it(`${name} accepts each of its options, and rejects values of the wrong type`, async () => {
      for (const [option, kind] of Object.entries(shape)) {
        const { valid, invalid } = valuesOf(kind)
        const taken = await failureWith((options) => ({ [option]: valid, ...options }))
        expect(taken?.message ?? '', option).to.not.match(
          new RegExp(`Unknown option|Expected \`${option}\` to be ${kind.expected.slice(0, 8)}`),
        )
        if (invalid === undefined) continue
        const refused = await failureWith((options) => ({ ...options, [option]: invalid }))
        expect(refused, `${option}: ${refused}`).to.be.instanceOf(InvalidArgumentError)
        expect(refused!.message).to.include(option)
      }
    })

    it(`${name} suggests only options that it has`, async () => {
      for (const guess of ['min', 'revision', 'attempts', 'ttl', 'since', 'port', 'withoutValues']) {
        const error = await failureWith((options) => ({ ...options, [guess]: 1 }))
        const hint = /did you mean `(\w+)/.exec(error!.message)?.[1]
        if (hint !== undefined) expect(Object.keys(shape), error!.message).to.include(hint)
      }
    })

    it(`${name} rejects options that are not an object`, async () => {
      for (const invalid of [null, 'text', 7, [], () => {}]) {
        const error = await failureWith(() => invalid)
        expect(error, `${invalid}: ${error}`).to.be.instanceOf(InvalidArgumentError)
      }
    })
  }

  it('suggests the option that was probably meant', async () => {
    const messageOf = async (run: () => unknown) => (await failureOf(run))?.message
    const { kv } = fixture()
    expect(await messageOf(() => kv.put('key', 'value', { ttl: 1000 } as object))).to.include('did you mean `ttlMs`')
    expect(await messageOf(() => kv.put('key', 'value', { version: 1 } as object))).to.include(
      'did you mean `ifVersion`',
    )
    expect(await messageOf(() => kv.count({ prefx: 'a' } as object))).to.include('did you mean `prefix`')
    const cases: [string, string[], string | undefined][] = [
      ['electionTimeout', ['heartbeatIntervalMs', 'electionTimeoutMs'], 'electionTimeoutMs'],
      ['timeuotMs', ['ttlMs', 'timeoutMs'], 'timeoutMs'],
      ['port', ['advertise', 'listen'], 'listen'],
      ['colour', ['ttlMs', 'timeoutMs'], undefined],
      ['constructor', ['ttlMs'], undefined],
    ]
    for (const [input, names, meant] of cases) expect(likelyName(input, names), input).to.equal(meant)
  })

  it('does not mistake a collection or a signal for empty options', async () => {
    const { kv, view } = fixture()
    for (const invalid of [new Set(['r1']), new Map(), Buffer.from('r'), Promise.resolve({}), AbortSignal.abort()]) {
      expect(await failureOf(() => view.clear(invalid as object))).to.be.instanceOf(InvalidArgumentError)
      expect(await failureOf(() => kv.get('r1', invalid as object))).to.be.instanceOf(InvalidArgumentError)
    }
    expect(await failureOf(() => view.clear({ prefix: null as never }))).to.be.instanceOf(InvalidArgumentError)
    expect(await view.count({ prefix: 'r' })).to.equal(3)
  })

  it('refuses the scope of a lock as options, and points to its guard', async () => {
    const { kv, locks } = fixture()
    await locks.lock('{scope}').run(async (scope) => {
      expect(await failureOf(() => kv.put('{scope}a', 'b', scope))).to.be.instanceOf(InvalidArgumentError)
      const { guard } = scope
      expect((await failureOf(() => kv.put('{scope}a', 'b', { guard } as object)))?.message).to.include('`fence`?')
    })
    expect(await kv.get('{scope}a')).to.equal(undefined)
  })

  it('refuses a getter that returns an undefined condition', async () => {
    class Computed {
      get ifVersion() {
        return undefined as never
      }
    }
    const error = await failureOf(() => fixture().kv.put('getter', 'value', new Computed()))
    expect(error?.message).to.include('`ifVersion` is undefined')
  })

  it('reads inherited options and getters, and objects that are frozen or have no prototype', async () => {
    const { kv } = fixture()
    const { version } = await kv.put('form 1', 'value')
    class Computed {
      get ifVersion() {
        return 77
      }
    }
    const forms: object[] = [
      Object.create({ ifVersion: 77 }),
      new Computed(),
      Object.freeze({ ifVersion: 77 }),
      Object.assign(Object.create(null), { ifVersion: 77 }),
    ]
    for (const options of forms)
      expect(await failureOf(() => kv.put('form 1', 'other', options))).to.include({ code: 'CONDITION_FAILED' })
    expect(await failureOf(() => kv.put('key', 'other', Object.create({ ttl: 5 })))).to.be.instanceOf(
      InvalidArgumentError,
    )
    // A controller has a `signal`, and its methods must not be mistaken for unknown options.
    expect((await kv.get('form 1', new AbortController()))?.version).to.equal(version)
    const limited: unknown[] = []
    await kv.put('form 2', 'value')
    for await (const key of kv.keys(Object.create({ prefix: 'form', limit: 1 }))) limited.push(key)
    expect(limited).to.have.length(1)
  })

  it('accepts an entry as a condition or a fence, but not in an operation, which would ignore its version', async () => {
    const { kv } = fixture()
    await kv.put('{data}a', 'value')
    const entry = (await kv.get('{data}a'))!
    expect((await kv.txn({ if: [entry], then: [{ put: '{data}c', value: '' }] }, { fence: entry })).succeeded).to.equal(
      true,
    )
    for (const invalid of [{ ttl: 5 }, { ifVersion: 5 }, { fence: entry }, entry])
      expect(
        await failureOf(() => kv.batch([{ put: '{data}a', value: 'other', ...invalid }])),
        JSON.stringify(invalid),
      ).to.be.instanceOf(InvalidArgumentError)
    expect(
      await failureOf(() =>
        kv.txn({ if: [{ key: '{data}a', version: 1, valeu: 'x' } as object as { key: string }], then: [] }),
      ),
    ).to.be.instanceOf(InvalidArgumentError)
  })

  it('fails to compile if an option is missing from the table', () => {
    const { ttlMs: _, ...incomplete } = optionTable.put
    // @ts-expect-error: ttlMs is missing
    checkOptions<PutOptions>(incomplete, {})
    checkOptions<WaitOptions>(incomplete, {})
  })
})
