/** Tests the keepalives between nodes that share quiesced groups, on a simulated clock. */
import { expect } from 'chai'
import { Liveness } from '../../src/engine/liveness.js'
import { SimulatedRuntime } from '../../src/testing/simulated-runtime.js'

function fixture(heartbeatIntervalMs = 25) {
  const runtime = new SimulatedRuntime({ seed: 1 })
  const beats: string[] = []
  const silent: string[] = []
  const liveness = new Liveness({
    runtime,
    timers: { heartbeatIntervalMs, electionTimeoutMs: 250 },
    sendKeepalive: (node) => beats.push(node),
    onSilent: (node) => silent.push(node),
  })
  return { runtime, liveness, beats, silent }
}

describe('Liveness', () => {
  it('hazard D8.60: sends keepalives to a node with quiesced groups, and reports each silence once', async () => {
    const { runtime, liveness, beats, silent } = fixture()
    liveness.recordQuiesced('b')
    await runtime.advance(220)
    expect(beats).to.have.length(4)
    liveness.recordContact('b', runtime.nowMs())
    await runtime.advance(220)
    expect(silent).to.deep.equal([])
    await runtime.advance(500)
    expect(silent).to.deep.equal(['b'])
    expect(liveness.isSilent('b')).to.equal(true)
    liveness.recordContact('b', runtime.nowMs())
    expect(liveness.isSilent('b')).to.equal(false)
    await runtime.advance(500)
    expect(silent).to.deep.equal(['b', 'b'])
    liveness.stop()
  })

  it('sends keepalives only while a node has quiesced groups', async () => {
    const { runtime, liveness, beats, silent } = fixture()
    liveness.recordContact('b', runtime.nowMs())
    await runtime.advance(1000)
    expect(beats).to.deep.equal([])
    expect(silent.splice(0)).to.deep.equal(['b'])
    liveness.recordQuiesced('b')
    for (let passed = 0; passed < 20_000; passed += 40) {
      liveness.recordContact('b', runtime.nowMs())
      await runtime.advance(40)
    }
    const { length } = beats
    await runtime.advance(1000)
    expect(beats).to.have.length(length)
    expect(silent).to.deep.equal(['b'])
    liveness.stop()
  })

  for (const [heartbeatIntervalMs, silenceMs, limit] of [
    [25, 250, 'an election timeout'],
    [125, 500, 'two keepalive intervals, if they are longer than an election timeout'],
  ] as const)
    it(`reports a silence after exactly ${limit}`, async () => {
      const { runtime, liveness, silent } = fixture(heartbeatIntervalMs)
      liveness.recordQuiesced('b')
      await runtime.advance(10)
      liveness.recordContact('b', runtime.nowMs())
      await runtime.advance(silenceMs - 1)
      expect(silent).to.deep.equal([])
      await runtime.advance(2)
      expect(silent).to.deep.equal(['b'])
      liveness.stop()
    })
})
