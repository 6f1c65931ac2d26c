/** Tests requests that reach a real node while it loads its replicas, and while it closes. */
import { expect } from 'chai'
import { Seams } from '../../../sim/nodes/seams.js'
import { systemRuntime } from '../../../src/base/runtime.js'
import { Engine } from '../../../src/engine/engine.js'
import { Incarnations } from '../../../src/engine/incarnations.js'
import { type QuorateError, UnavailableError } from '../../../src/index.js'
import { Messenger } from '../../../src/transport/rpc/messenger.js'
import { tcp } from '../../../src/transport/tcp.js'
import { failureOf, until } from '../../support/conditions.js'
import { withSite } from '../../support/site.js'

const methods = [
  ...['describe', 'found', 'agree', 'introduce', 'status', 'survey-groups', 'transfer-leadership'],
  ...['prepare-replica', 'destroy-replica', 'is-member', 'move-step', 'move-look', 'move-reports'],
  ...['open', 'chunk', 'close'].map((name) => `snapshot-${name}`),
  ...['hold', 'propose', 'open', 'chunk', 'close'].map((name) => `backup-${name}`),
  ...['start', 'follow', 'cancel', 'report', 'source', 'input'].map((name) => `mapreduce.${name}`),
  ...['describe', 'task', 'beat', 'read', 'end', 'adopt', 'copy'].map((name) => `mapreduce.${name}`),
]

/** A point at which a node waits until the test lets it pass. */
class Gate {
  isReached = false
  open = () => {}
  readonly #opened = new Promise<void>((resolve) => {
    this.open = resolve
  })

  pass(): Promise<void> {
    this.isReached = true
    return this.#opened
  }
}

describe('a node that is starting or closing', () => {
  const seams = new Seams()
  afterEach(() => seams.remove())

  it('refuses every method with a transient error, and serves all of them while it is open', () =>
    withSite(async (site) => {
      const [a] = await site.bootstrap('a')
      await a!.ready()
      await site.assignAddresses('b')
      const clusterId = Buffer.from(a!.status().clusterId, 'hex')
      const caller = new Messenger({ transport: tcp(), runtime: systemRuntime, clusterId, nodeId: 'caller' })
      const callAll = async () => {
        const request = (method: string) => failureOf(caller.request(site.address('b'), method, new Uint8Array(0)))
        return (await Promise.all(methods.map(request))) as (QuorateError | undefined)[]
      }
      const expectTransient = async (reason: RegExp) => {
        for (const error of await callAll()) {
          expect(error).to.be.instanceOf(UnavailableError)
          expect(error!.message).to.match(reason)
        }
      }
      const [starting, closing] = [new Gate(), new Gate()]
      seams.replace(Incarnations, 'open', (open) => {
        return function () {
          return starting.pass().then(() => open.call(this))
        }
      })
      seams.replace(Engine, 'close', (close) => {
        return function () {
          return close.call(this).then(() => closing.pass())
        }
      })
      const opening = site.open('b', { seeds: [site.address('a')], thread: false })
      try {
        await caller.open()
        await until(() => starting.isReached)
        await expectTransient(/still starting|not in a cluster yet/)
        starting.open()
        await (await opening).ready()
        for (const error of await callAll()) expect(error?.message ?? '').to.not.include('still starting')
        const closed = site.close('b')
        await until(() => closing.isReached)
        await expectTransient(/is closing/)
        closing.open()
        await closed
      } finally {
        starting.open()
        closing.open()
        await opening
        await caller.close()
      }
    }))
})
