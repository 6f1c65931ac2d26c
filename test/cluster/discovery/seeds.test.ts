/** Tests the error that a client gets when no seed accepts it. */
import { expect } from 'chai'
import { RefusedError, UnavailableError } from '../../../src/base/errors.js'
import { systemRuntime } from '../../../src/base/runtime.js'
import { describeCluster } from '../../../src/cluster/discovery/seeds.js'
import type { MessengerFace } from '../../../src/transport/rpc/messenger.js'
import { failureOf } from '../../support/conditions.js'

describe('contacting seeds', () => {
  it('reports the reason for a refusal, even if later requests time out', async () => {
    let asked = 0
    const request = async () => {
      throw asked++ === 0
        ? new UnavailableError('it has too many connections')
        : new UnavailableError('no reply', 'TIMEOUT')
    }
    const messenger = { request } as unknown as MessengerFace
    const error = await describeCluster(messenger, ['seed'], systemRuntime, 120).catch((thrown: unknown) => thrown)
    expect(error).to.include({ code: 'TIMEOUT' })
    expect((error as Error).message).to.contain('it has too many connections')
    expect(asked).to.be.greaterThan(1)
  })

  it('reports the refusal of one seed, even if another is down', async () => {
    const request = async (seed: string) => {
      throw seed === 'up' ? new RefusedError('WRONG_PROTOCOL', 'too old') : new UnavailableError('ECONNREFUSED')
    }
    const messenger = { request } as unknown as MessengerFace
    const error = await failureOf(describeCluster(messenger, ['up', 'down'], systemRuntime, 300))
    expect(error).to.have.nested.property('cause.code', 'WRONG_PROTOCOL')
    expect((error as Error).message).to.contain('too old')
  })

  it('reports its own address if no seed responds, because responses may not reach it', async () => {
    const request = () => Promise.reject(new UnavailableError('no reply', 'TIMEOUT'))
    const messenger = { request, address: 'advertised' } as unknown as MessengerFace
    let looks = 0
    const runtime = { ...systemRuntime, nowMs: () => 100 * looks++ }
    const error = await describeCluster(messenger, ['seed'], runtime, 1000).catch((thrown: unknown) => thrown)
    expect((error as Error).message).to.contain('responses are sent to advertised')
  })
})
