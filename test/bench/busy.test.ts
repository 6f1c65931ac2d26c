/** Tests the parts of `npm run bench -- --busy` that need no cluster: its options, tables and memory figures. */
import { once } from 'node:events'
import { Worker } from 'node:worker_threads'
import { expect } from 'chai'
import { formatBusy } from '../../bench/busy/report.js'
import { memoryStatus } from '../../bench/memory.js'
import { parseOptions } from '../../bench/options.js'

describe('the benchmark of busy applications', () => {
  it('runs all parts unless some are selected', () => {
    expect(parseOptions([]).busy).to.equal(undefined)
    expect(parseOptions(['--busy']).busy).to.deep.equal(['work', 'delay', 'embedded', 'memory'])
    expect(parseOptions(['--busy', '--parts', 'memory,work']).busy).to.deep.equal(['memory', 'work'])
    expect(() => parseOptions(['--busy', '--parts', 'disk'])).to.throw('got "disk"')
    expect(() => parseOptions(['--parts', 'work'])).to.throw('only to --busy')
  })

  it('prints the modes side by side, with medians and maximums over the rounds', () => {
    const cell = (value: number) => ({ opsPerSecond: value * 1000, p99Ms: value, maxMs: value * 10 })
    const delay = [
      { name: 'puts', thread: false, cells: [cell(7), cell(9), cell(8)] },
      { name: 'puts', thread: true, cells: [cell(3), cell(1), cell(2)] },
    ]
    expect(formatBusy({ delay }).split('\n').slice(2)).to.deep.equal([
      '| workload | `thread: true`, p99 ms | max ms | ops/s | `thread: false`, p99 ms | max ms | ops/s |',
      '|---|---|---|---|---|---|---|',
      '| puts | 2.0 | 30.0 | 2,000 | 8.0 | 90.0 | 8,000 |',
    ])
  })

  it('counts the memory of worker threads', async () => {
    const bytes = 64 * 2 ** 20
    const program = `
      const { parentPort } = require('node:worker_threads')
      globalThis.held = [new Array(${bytes / 8}).fill(0.5), new ArrayBuffer(${bytes})]
      parentPort.on('message', () => {}).postMessage('ready')`
    const worker = new Worker(program, { eval: true })
    try {
      await once(worker, 'message')
      const { heapUsed, external } = memoryStatus()
      expect(heapUsed).to.be.above(bytes)
      expect(external).to.be.above(bytes)
    } finally {
      await worker.terminate()
    }
  })
})
