/** Tests that the backup checker rejects a backup that is not consistent at a point in time. */
import { expect } from 'chai'
import type { Operation } from '../../src/testing/history.js'
import { assertPointInTime } from './support/point-in-time.js'

let revision = 0
const operation = (op: 'put' | 'get' | 'delete', key: string, value: string | null, version: number, call: number) => {
  const done: Operation = { client: 'c', call, ret: call + 1, op, key, value, version, result: 'ok' }
  return op === 'get' ? done : { ...done, revision: ++revision, ...(op === 'delete' ? { deleted: true } : {}) }
}

describe('the point-in-time checker for backups', () => {
  const a1 = operation('put', 'a', 'a1', 1, 0)
  const b1 = operation('put', 'b', 'b1', 1, 10)
  const a2 = operation('put', 'a', 'a2', 2, 20)
  const b2 = operation('put', 'b', 'b2', 2, 30)
  const gone = operation('delete', 'a', null, 0, 40)
  const history = [a1, b1, a2, b2, gone]
  const absent = operation('get', 'a', null, 0, 0)
  const absentB = operation('get', 'b', null, 0, 0)
  const check = (reads: Operation[], startMs: number) => () =>
    assertPointInTime(history, [{ reads: reads.map((read) => ({ ...read, op: 'get' })), startMs, endMs: 100 }])

  it('accepts any point in time since the backup began', () => {
    for (const reads of [
      [a1, b1],
      [a2, b1],
      [a2, b2],
      [absent, b2],
    ])
      check(reads, 5)()
  })

  it('detects a missing write that was acknowledged before the backup began', () => {
    expect(check([a2, b1], 35)).to.throw('acknowledged before it began')
    expect(check([a2, absentB], 15)).to.throw('not linearizable at key "b"')
  })

  it('detects a missing write that was acknowledged before an included write began', () => {
    expect(check([a1, b2], 5)).to.throw('A backup is not a point in time')
    expect(check([absent, b1], 5)).to.throw('not linearizable at key "a"')
  })

  it('detects a value that was never written', () => {
    expect(check([{ ...a2, value: 'x' }, b2], 5)).to.throw('not linearizable at key "a"')
  })
})
