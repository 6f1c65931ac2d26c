/** Tests which steps PinTaker sends to each group, against leaders whose responses the test scripts. */
import { expect } from 'chai'
import { createAwaitWithin } from '../../../src/base/await-within.js'
import { defaultLimits } from '../../../src/protocol/limits.js'
import {
  PinAction,
  PinPurpose,
  type PinRefusal,
  type PinReport,
  type PinStep,
  readPinStep,
} from '../../../src/protocol/messages/pin-protocol.js'
import type { OperationSender } from '../../../src/shard/client/operation-sender.js'
import type { PinOperation } from '../../../src/shard/client/operations.js'
import { PinTaker } from '../../../src/shard/client/pins/pin-taker.js'
import { SimulatedRuntime } from '../../../src/testing/simulated-runtime.js'
import { router } from '../support/client-fixture.js'

const { begin, confirm, release } = PinAction
const emptyReport: PinReport = { index: 1, revisions: [], timesMs: [], commits: [], parts: [], resolved: [] }
const shardIn = (group: number) => router.shardsOf(group)[0]!

const ranges = [{ gte: '', lt: null }]

function newTaker(respond: (group: number, step: PinStep) => PinReport | PinRefusal) {
  const runtime = new SimulatedRuntime({ seed: 1 })
  const send = async ({ group, request }: PinOperation) => ({
    body: Buffer.from(JSON.stringify(respond(group, readPinStep(request.payload)))),
  })
  const taker = new PinTaker({
    runtime,
    router,
    limits: defaultLimits,
    requestTimeoutMs: 10_000,
    sender: { send } as unknown as OperationSender,
    awaitWithin: createAwaitWithin(runtime, 10_000, new AbortController().signal),
  })
  return { runtime, taker }
}

/** Takes pins in these groups. The first step gets `firstResponse`, and all others an empty report. */
async function take(groups: number[], firstResponse: PinReport | PinRefusal) {
  const responses = [firstResponse]
  const actions: Record<number, number[]> = { 1: [], 2: [] }
  const { runtime, taker } = newTaker((group, { action }) => {
    actions[group]!.push(action)
    return responses.shift() ?? emptyReport
  })
  const request = { ranges, purpose: PinPurpose.read }
  const { reports } = await runtime.settle(taker.take(groups.map(shardIn), request, () => ({})))
  return { actions, pinnedGroups: [...reports.keys()] }
}

describe('PinTaker', () => {
  it('needs one step for a single group', async () => {
    expect(await take([1], emptyReport)).to.deep.equal({ actions: { 1: [begin], 2: [] }, pinnedGroups: [1] })
  })

  it('gives the calls that share an attempt the purpose that serves them all', async () => {
    const { point, read, watch } = PinPurpose
    const sent: unknown[] = []
    const { runtime, taker } = newTaker((_, { purpose }) => {
      sent.push(purpose)
      return emptyReport
    })
    for (const purposes of [[point], [point, read], [read, watch, point]])
      await runtime.settle(
        Promise.all(purposes.map((purpose) => taker.take([shardIn(1)], { ranges, purpose }, () => ({})))),
      )
    expect(sent).to.deep.equal([point, read, watch])
  })

  it('releases all pins of an attempt that one group has declined', async () => {
    const steps = [begin, release, begin, confirm]
    const { actions } = await take([1, 2], { reason: 'is busy', waitMs: 10 })
    expect(actions).to.deep.equal({ 1: steps, 2: steps })
  })

  it('pins the home of a prepared part only until the snapshot is taken', async () => {
    const { actions, pinnedGroups } = await take([1], { ...emptyReport, parts: [{ id: 'a', home: shardIn(2) }] })
    expect(actions).to.deep.equal({ 1: [begin, release, begin, confirm], 2: [begin, confirm, release] })
    expect(pinnedGroups).to.deep.equal([1])
  })
})
