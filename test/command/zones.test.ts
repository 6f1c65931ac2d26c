/** Follows `zone` and `deadAfterMs` from the settings of `quorate serve` to the output of `quorate status`. */
import { execFile } from 'node:child_process'
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { expect } from 'chai'
import { InvalidArgumentError, openLocal, openNode } from '../../src/index.js'
import { settingsOf } from '../../src/node/environment/settings.js'
import { tcp } from '../../src/transport/tcp.js'
import { until } from '../support/conditions.js'
import { main } from './support.js'

describe('the options zone and deadAfterMs', () => {
  let location: string
  beforeEach(async () => {
    location = await mkdtemp(join(tmpdir(), 'quorate-test-'))
  })
  afterEach(() => rm(location, { recursive: true }))

  const open = (options: object) =>
    openNode({ location, transport: tcp({ listen: '127.0.0.1:0' }), bootstrap: true, ...options })

  it('are read from the environment, and the zone appears in the status', async () => {
    const environment = { QUORATE_ZONE: 'eu-1a', QUORATE_DEAD_AFTER_MS: 'off' }
    const { zone, deadAfterMs } = settingsOf({ id: 'a', bootstrap: 'a' }, environment, false).node
    expect(deadAfterMs).to.equal(Number.POSITIVE_INFINITY)
    await using node = await open({ zone, deadAfterMs })
    await node.ready()
    await until(async () => (await node.clusterStatus()).zones !== undefined, 'the zone is announced')
    const { address } = node.cluster.nodes()[0]!
    const { stdout } = await promisify(execFile)(process.execPath, [
      main,
      'status',
      '--seeds',
      address,
      '--timeout-ms',
      '30000',
    ])
    expect(stdout).to.include(`at ${address} in zone eu-1a: member`)
    expect(stdout).to.include('warning: the loss of zone eu-1a would leave groups 0, 1, 2 without a majority')
  })

  it('are refused with invalid values, and by clients and local stores', async () => {
    const invalid = [
      { zone: '' },
      { zone: '<b>' },
      { zone: 'z'.repeat(65) },
      { deadAfterMs: 999 },
      { deadAfterMs: Number.NaN },
    ]
    const calls = [
      ...invalid.map(open),
      ...[{ zone: 'a' }, { deadAfterMs: 5000 }].flatMap((options) => [
        openLocal({ location, ...options }),
        openNode({ role: 'client', seeds: [], transport: tcp(), ...options }),
      ]),
    ]
    for (const error of await Promise.all(calls.map((call) => call.catch((reason: unknown) => reason))))
      expect(error)
        .to.be.instanceOf(InvalidArgumentError)
        .with.property('message')
        .that.matches(/zone|deadAfterMs/)
  })
})
