/**
 * Passes every option of docs/reference/options.md through its real calls, one at a time.
 *
 * Invariants:
 * 1. A section without a trial fails, and so does an option without a valid value.
 * 2. Samples, stated choices and stated limits work. A value just beyond a stated limit is refused.
 * 3. An extreme number works, or is refused with an error that names the option. The maximum that this error states
 *    works too.
 * 4. An optional option may be undefined, unless that could delete or expose more than the caller intends.
 */
import { inspect } from 'node:util'
import { expect } from 'chai'
import { systemRuntime } from '../../src/base/runtime.js'
import { forgetWarnings } from '../../src/base/warn-once.js'
import { InvalidArgumentError, JobFailedError, type Lease } from '../../src/index.js'
import { failureOf, useFixture } from '../base/options/fixture.js'
import { sized } from '../support/thorough.js'
import { jobTrials } from './support/job-trials.js'
import { nodeTrials } from './support/node-trials.js'
import { choicesOf, type Row, rangeOf, readSections } from './support/pages.js'
import { storeTrials } from './support/store-trials.js'
import { transportTrials } from './support/transport-trials.js'
import { each, minuteMs, nothing } from './support/trial.js'

const sections = [...readSections('options.md')].filter(([, rows]) => rows.length > 0)
const trials = { ...storeTrials, ...jobTrials, ...nodeTrials, ...transportTrials }

const deletion = ['gt', 'gte', 'lt', 'lte', 'limit']
const refusingUndefined: Readonly<Record<string, readonly string[]>> = {
  everywhere: ['ifVersion', 'ifRevision', 'fence', 'lease', 'key', 'prefix', 'encryptionKey', 'allow', 'tls'],
  tcp: ['secret'],
  'transport.secure': ['secret'],
  'An entry of clients': ['readOnly'],
  'The request of kv.txn': ['if'],
  'A condition of kv.txn': ['version', 'revision', 'value', 'absent'],
  ...Object.fromEntries(
    'add tryAdd list page configure configuration schedule'.split(' ').map((call) => [`queue.${call}`, ['group']]),
  ),
  'kv.clear': deletion,
  'view.clear with keys of several parts': deletion,
  'db.clear': deletion,
  restoreKeys: [...deletion, 'dryRun', 'onlyMissing'],
  'restoreKeys with keys of several parts': [...deletion, 'dryRun', 'onlyMissing'],
  'toKv with a view': deletion,
}

/** The trial of the section would also fail if one of these options were omitted. */
const neededByTrial: typeof refusingUndefined = {
  'openNode for a member': ['bootstrap'],
  statusHandler: ['path'],
  tcp: ['listen'],
  'An entry of clients': ['secret'],
  'The request of kv.txn': ['if', 'then', 'else'],
  'A condition of kv.txn': ['version', 'revision', 'value', 'absent'],
  'An operation of kv.txn or batch': ['put', 'value'],
  parseNumber: ['decimal'],
  'An operation of db.batch': ['type', 'key', 'value'],
  'new MemoryNetwork': ['runtime'],
}

/** A deadline of 1 ms is left out, because it races with the work. */
function extremesOf({ name, type }: Row, sample: unknown): number[] {
  if (type !== 'number') return []
  const small = /(?:timeout|ttl|lease|claim|expiry|keep\w*)Ms$/i.test(name) ? [0] : [0, 1]
  return [
    ...small,
    Number(sample) + 0.5,
    ...sized([], [2 ** 31, 2 ** 32]),
    Number.MAX_SAFE_INTEGER,
    Number.POSITIVE_INFINITY,
  ]
}

/** The values at the stated limits, or `distance` beyond them. The limits of a string are lengths. */
function limitsOf({ type, description }: Row, distance: number): unknown[] {
  const { min = Number.NaN, max = Number.NaN } = rangeOf(description)
  const limits = [min - distance, max + distance].filter(Number.isFinite)
  return type === 'number' ? limits : type.startsWith('string') ? limits.map((length) => 'x'.repeat(length)) : []
}

function isRefusal(error: Error | undefined): boolean {
  // The job `aggregate` checks the ranges of its `params` in its tasks.
  if (error instanceof JobFailedError) return error.message.startsWith('Expected `')
  return error instanceof InvalidArgumentError || error?.cause instanceof InvalidArgumentError
}

describe('the options of the reference', () => {
  // With one shard, one fence suits all keys.
  const fixture = useFixture({
    shards: 1,
    workers: 1,
    requestTimeoutMs: minuteMs,
    locks: { session: { ttlMs: 60 * minuteMs } },
  })
  let lease: Lease
  before(async () => {
    lease = await fixture().kv.lease({ ttlMs: 60 * minuteMs })
  })

  const sharedSamples = (): Record<string, unknown[]> => ({
    ...each('timeoutMs ttlMs', minuteMs),
    ...each('prefix gt gte lt lte', 'q'),
    ...each('limit pageEntries', 2),
    ...each('onPosition onProgress onUnreadable onUpgrade', nothing),
    ...each('ifVersion ifRevision', 0),
    signal: [new AbortController().signal],
    consistency: ['linearizable', 'lease', 'stale'],
    fence: [{ key: 'no fence', revision: 0 }],
    lease: [lease],
    jobStorage: [{}],
    runtime: [systemRuntime],
  })

  function validValuesOf(title: string, row: Row): unknown[] {
    const samples = trials[title]?.samples?.(fixture())[row.name] ?? sharedSamples()[row.name] ?? []
    return [...samples, ...choicesOf(row.type), ...limitsOf(row, 0)]
  }

  async function faultsOf(title: string, row: Row): Promise<string[]> {
    const trial = trials[title]!
    const { name } = row
    const valid = validValuesOf(title, row)
    if (valid.length === 0) return [`${name} has no sample`]
    const faults: string[] = []
    const tried = new Set<unknown>()
    const check = async (value: unknown, isRight: (error: Error | undefined) => boolean) => {
      if (tried.has(value)) return
      tried.add(value)
      // An overflowing timer, or a failure in the background, shows only as a warning.
      let warning: Error | undefined
      const onWarning = (found: Error & { code?: string }) => {
        // The trials of queues fail their jobs on purpose.
        if (found.code !== 'QUORATE_QUEUE_JOB') warning = found
      }
      forgetWarnings()
      process.on('warning', onWarning)
      const error = (await failureOf(() => trial.run({ [name]: value }, fixture()))) ?? warning
      process.off('warning', onWarning)
      if (!isRight(error))
        faults.push(`${name}: ${inspect(value, { depth: 0, maxStringLength: 20 })}: ${error ?? 'accepted'}`)
    }
    for (const value of valid) await check(value, (error) => error === undefined)
    const isNeeded = row.isRequired || neededByTrial[title]?.includes(name)
    if (refusingUndefined[title]?.includes(name) || (!isNeeded && refusingUndefined.everywhere!.includes(name)))
      await check(undefined, (error) => /is undefined/.test(`${error}`))
    else if (!isNeeded) await check(undefined, (error) => error === undefined)
    for (const value of limitsOf(row, 1)) await check(value, isRefusal)
    let advisedMax: number | undefined
    for (const value of extremesOf(row, valid[0]))
      await check(value, (error) => {
        if (isRefusal(error)) advisedMax ??= rangeOf(error!.message).max
        if (error === undefined || (isRefusal(error) && `${error} ${error.cause}`.includes(name))) return true
        if (/^if[A-Z]/.test(name)) return /ConditionFailed/.test(`${error} ${error.cause}`)
        const effect = trial.effects?.[name] ?? (name === 'timeoutMs' ? /TIMEOUT|OUTCOME_UNKNOWN/ : undefined)
        return value <= 1 && effect?.test(inspect(error)) === true
      })
    // A job with the most reducers takes half a minute.
    if (advisedMax !== undefined && !sized(['reducers'], []).includes(name))
      await check(advisedMax, (error) => error === undefined)
    return faults
  }

  it('has a trial for each section [check]', () => {
    expect(Object.keys(trials)).to.have.members(sections.map(([title]) => title))
  })

  it('has a sample of each option [check]', () => {
    const withoutSample = sections.flatMap(([title, rows]) =>
      rows.filter((row) => validValuesOf(title, row).length === 0).map(({ name }) => `${title}: ${name}`),
    )
    expect(withoutSample, 'add samples in test/reference/support').to.deep.equal([])
  })

  it('finds the limits and choices that the page states', () => {
    const row = (name: string) => sections.flatMap(([, rows]) => rows).find((found) => found.name === name)!
    expect(limitsOf(row('priority'), 0)).to.deep.equal([-(2 ** 21), 2 ** 21])
    expect(limitsOf(row('maxValueBytes'), 0)).to.deep.equal([2 ** 24])
    expect(limitsOf(row('checkIntervalMs'), 1)).to.deep.equal([999])
    expect(choicesOf(row('quote').type)).to.deep.equal(['"', "'", ''])
  })

  for (const [title, rows] of sections)
    describe(title, () => {
      for (const row of rows)
        it(`works with every accepted value of ${row.name}`, async () => {
          expect((await faultsOf(title, row)).join('\n')).to.equal('')
        })
    })
})
