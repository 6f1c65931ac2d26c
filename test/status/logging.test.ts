/** Tests the fields of a node's log with the real pino and winston, and that other loggers get only the line. */
import { readFileSync } from 'node:fs'
import { Writable } from 'node:stream'
import { expect } from 'chai'
import { pino } from 'pino'
import winston from 'winston'
import { CorruptionError } from '../../src/base/errors.js'
import { systemRuntime } from '../../src/base/runtime.js'
import { Notices, publishTo } from '../../src/status/notices.js'
import { TestCluster } from '../support/cluster.js'
import { until } from '../support/conditions.js'

function jsonLines() {
  const lines: Record<string, unknown>[] = []
  const stream = new Writable({ write: (line, _, done) => done(void lines.push(JSON.parse(line))) })
  return { lines, stream }
}

function reportCorruption(logger: object) {
  const notices = new Notices(systemRuntime, publishTo(logger as never))
  notices.nodeId = 'a'
  notices.reportFailure(new CorruptionError('bad %s'), 2)
}
const corruptionLine = 'quorate node a: the replica of group 2 is corrupt: bad %s'

describe('the log of a node', () => {
  it("has fields in pino, from the engine's thread", async () => {
    const { lines, stream } = jsonLines()
    const logger = pino({ base: { service: 'shop' }, timestamp: false }, stream)
    const cluster = await TestCluster.open(1, { node: { logger, thread: true } })
    await until(() => lines.some(({ group }) => group === 1)).finally(() => cluster.close())
    const fields = { node: 'n1', code: 'LEADER_CHANGED', group: 1, peer: 'n1' }
    expect(lines).to.deep.include({
      level: 30,
      service: 'shop',
      ...fields,
      msg: 'quorate node n1: group 1 is led by n1',
    })
  })

  it('has fields in winston', async () => {
    const { lines, stream } = jsonLines()
    reportCorruption(winston.createLogger({ transports: new winston.transports.Stream({ stream }) }))
    await until(() => lines.length > 0)
    const fields = { node: 'a', code: 'REPLICA_CORRUPT', group: 2, errorCode: 'CORRUPTION' }
    expect(lines).to.deep.equal([{ level: 'error', ...fields, message: corruptionLine }])
  })

  it('is one string for any other logger, whatever its `child` does', () => {
    const child = (name: string) => name.trim()
    for (const others of [{}, { child }, { levels: {}, child }, { levels: {}, child() {} }]) {
      const calls: unknown[] = []
      reportCorruption({ ...others, error: (...args: unknown[]) => calls.push(args) })
      expect(calls).to.deep.equal([[corruptionLine]])
    }
  })

  it('has the codes that the manual lists', () => {
    const read = (path: string) => readFileSync(new URL(`../../../${path}`, import.meta.url), 'utf8')
    const declared = read('src/base/notice-fields.ts').match(/(?<=^ {2}\| ')\w+/gm)!
    expect(read('docs/operations/logging.md').match(/(?<=^\| `)[A-Z_]+/gm)).to.have.members(declared)
  })
})
