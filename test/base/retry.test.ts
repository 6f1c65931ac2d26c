/** Tests, in simulated time, which errors count as transient, and when `retry` repeats a task or gives up. */
import { getEventListeners } from 'node:events'
import { expect } from 'chai'
import {
  ClosedError,
  ConditionFailedError,
  InvalidArgumentError,
  OutcomeUnknownError,
  OverloadedError,
  QuorateError,
  UnavailableError,
} from '../../src/base/errors.js'
import { hedge, isTransient, type RetryOptions, retry } from '../../src/base/retry.js'
import { SimulatedRuntime } from '../../src/testing/simulated-runtime.js'
import { newSeed } from '../support/seed.js'

const unavailable = (count: number) => Array.from({ length: count }, (_, index) => new UnavailableError(`${index}`))

describe('isTransient', () => {
  const verdicts = (error: unknown) => [false, true].map((idempotent) => isTransient(error, { idempotent }))

  it('accepts every retryable error', () => {
    for (const error of [new UnavailableError(''), new OverloadedError(''), new QuorateError('OTHER', '', true)])
      expect(verdicts(error), error.code).to.deep.equal([true, true])
  })

  it('accepts an unknown outcome only for an idempotent call', () => {
    expect(verdicts(new OutcomeUnknownError(''))).to.deep.equal([false, true])
  })

  it('rejects permanent errors, and errors of other packages even if they claim to be retryable', () => {
    const permanent = [new InvalidArgumentError(''), new ClosedError(''), new ConditionFailedError('', 0, 0)]
    for (const error of [...permanent, Object.assign(new Error(), { retryable: true }), 'text', null, undefined])
      expect(verdicts(error), String(error)).to.deep.equal([false, false])
  })
})

describe('retry', () => {
  let runtime: SimulatedRuntime

  beforeEach(() => {
    runtime = new SimulatedRuntime({ seed: newSeed() })
  })

  /** Retries a task that throws these errors in order and then returns 'done'. Each attempt takes `attemptMs`. */
  async function run(errors: readonly Error[], options: Partial<RetryOptions> = {}, attemptMs = 0) {
    const startMs = runtime.nowMs()
    const attemptsAtMs: number[] = []
    const task = async () => {
      const error = errors[attemptsAtMs.length]
      attemptsAtMs.push(runtime.nowMs() - startMs)
      await runtime.sleep(attemptMs)
      if (error !== undefined) throw error
      return 'done'
    }
    const result = retry({ runtime, idempotent: false, delayMs: 10, ...options }, task)
    const outcome: unknown = await runtime.settle(result.catch((error) => error))
    return { outcome, attemptsAtMs, endedAtMs: runtime.nowMs() - startMs }
  }

  function abortAfter(delayMs: number, reason: unknown): AbortSignal {
    const controller = new AbortController()
    runtime.schedule(delayMs, () => controller.abort(reason))
    return controller.signal
  }

  it('repeats the task after each transient error, with a fixed delay', async () => {
    expect(await run(unavailable(2))).to.deep.equal({ outcome: 'done', attemptsAtMs: [0, 10, 20], endedAtMs: 20 })
  })

  it('passes the number of earlier retries to a delay function', async () => {
    const { attemptsAtMs } = await run(unavailable(3), { delayMs: (retries) => 10 * 2 ** retries })
    expect(attemptsAtMs).to.deep.equal([0, 10, 30, 70])
  })

  it('throws a permanent error immediately, and reports only transient errors to onTransient', async () => {
    const errors = [...unavailable(2), new ClosedError('closed')]
    const reported: Error[] = []
    const { outcome, endedAtMs } = await run(errors, { onTransient: (error) => reported.push(error) })
    expect(outcome).to.equal(errors[2])
    expect(endedAtMs).to.equal(20)
    expect(reported).to.have.ordered.members(errors.slice(0, 2))
  })

  it('retries an unknown outcome only if the task is idempotent', async () => {
    const error = new OutcomeUnknownError('no response')
    expect(await run([error], { idempotent: false })).to.deep.equal({ outcome: error, attemptsAtMs: [0], endedAtMs: 0 })
    expect(await run([error], { idempotent: true })).to.deep.include({ outcome: 'done', attemptsAtMs: [0, 10] })
  })

  it('throws the last error once the timeout, counted from the call, has expired', async () => {
    await runtime.advance(1000)
    const errors = unavailable(9)
    const { outcome, attemptsAtMs } = await run(errors, { timeoutMs: 30 })
    expect(attemptsAtMs).to.deep.equal([0, 10, 20, 30])
    expect(outcome).to.equal(errors[3])
  })

  it('makes no attempt if the signal is already aborted', async () => {
    const signal = AbortSignal.abort('stop')
    expect(await run([], { signal })).to.deep.equal({ outcome: 'stop', attemptsAtMs: [], endedAtMs: 0 })
  })

  it('rejects with the reason as soon as the signal aborts during a delay', async () => {
    const signal = abortAfter(15, 'stop')
    expect(await run(unavailable(9), { signal })).to.deep.equal({
      outcome: 'stop',
      attemptsAtMs: [0, 10],
      endedAtMs: 15,
    })
  })

  it('lets a running attempt finish when the signal aborts', async () => {
    expect(await run([], { signal: abortAfter(5, 'stop') }, 50)).to.include({ outcome: 'done', endedAtMs: 50 })
  })

  it('prefers the abort reason to the last error when the timeout has also expired', async () => {
    const { outcome } = await run(unavailable(1), { signal: abortAfter(5, 'stop'), timeoutMs: 20 }, 50)
    expect(outcome).to.equal('stop')
  })

  it('leaves no listener on the signal', async () => {
    const { signal } = new AbortController()
    await run(unavailable(3), { signal })
    expect(getEventListeners(signal, 'abort')).to.deep.equal([])
  })
})

describe('hedge', () => {
  type Target = readonly [durationMs: number, outcome?: string | Error]
  const failure = new Error('failed')
  const cases: Record<string, { targets: Target[]; startsMs: number[]; outcome: Target[1] }> = {
    'tries no further target after a prompt result': {
      targets: [
        [10, 'a'],
        [10, 'b'],
      ],
      startsMs: [0],
      outcome: 'a',
    },
    'continues at once after an attempt without a result': {
      targets: [[10], [10]],
      startsMs: [0, 10],
      outcome: undefined,
    },
    'overtakes a slow attempt': {
      targets: [
        [500, failure],
        [10, 'b'],
      ],
      startsMs: [0, 100],
      outcome: 'b',
    },
    'accepts a late result': { targets: [[500, 'a'], [10]], startsMs: [0, 100], outcome: 'a' },
    'passes an error on': {
      targets: [
        [10, failure],
        [10, 'b'],
      ],
      startsMs: [0],
      outcome: failure,
    },
  }
  for (const [title, { targets, ...expected }] of Object.entries(cases))
    it(title, async () => {
      const runtime = new SimulatedRuntime({ seed: newSeed() })
      const startsMs: number[] = []
      const result = hedge(runtime, 100, targets, async ([durationMs, outcome]) => {
        startsMs.push(runtime.nowMs())
        await runtime.sleep(durationMs)
        if (outcome instanceof Error) throw outcome
        return outcome
      }).catch((error: unknown) => error)
      await runtime.advance(1000)
      expect({ startsMs, outcome: await result }).to.deep.equal(expected)
    })
})
