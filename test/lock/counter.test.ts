/**
 * A counter under a lock, on real processes that are stopped for longer than their lease between reading and writing
 * (hazards l1, p6): no number is counted twice, and the others go on.
 */
import { type ChildProcess, fork } from 'node:child_process'
import { once } from 'node:events'
import { fileURLToPath } from 'node:url'
import { expect } from 'chai'
import { openNode } from '../../src/index.js'
import { tcp } from '../../src/transport/tcp.js'
import { withFolder } from '../support/directories.js'

/** Each renewal is a write: a slow disk must have time for several. */
const ttlMs = 2000
const stops = 3

it('a guarded counter on processes that are stopped for longer than their lease never counts twice', () => {
  return withFolder(async (location) => {
    const transport = tcp({ listen: '127.0.0.1:0' })
    const node = await openNode({ id: 'a', location, transport, bootstrap: true })
    const program = fileURLToPath(new URL('./support/counter-process.js', import.meta.url))
    const children = Array.from({ length: 3 }, () => fork(program, [transport.address, `${ttlMs}`], { execArgv: [] }))
    const counted: number[] = []
    const refusals: string[] = []
    let stopped: ChildProcess | null = null
    // Those that go on after a stop, and have yet to find out. On a slow machine others lose the lock, too.
    const late = new Set<ChildProcess>()
    let begunStops = 0
    try {
      await new Promise<void>((resolve, reject) => {
        for (const child of children) {
          child.on('exit', () => reject(new Error('a process has ended')))
          child.on('message', ({ step, value }: { step: string; value: number }) => {
            if (step === 'read') {
              // Now and then one is stopped here. The word that it may write waits for it.
              if (stopped === null && counted.length >= 3 * begunStops && begunStops < stops) {
                stopped = child
                begunStops++
                child.kill('SIGSTOP')
              }
              child.send('write')
            } else if (step === 'counted') {
              counted.push(value)
              // Another one has the lock: the one that was stopped goes on where it was.
              if (stopped !== null && child !== stopped) {
                late.add(stopped)
                stopped.kill('SIGCONT')
                stopped = null
              }
            } else if (late.delete(child)) refusals.push(step)
            if (refusals.length >= stops) resolve()
          })
        }
      })
      expect(refusals).to.deep.equal(Array(stops).fill('FENCED'))
      expect(new Set(counted).size).to.equal(counted.length)
      expect(counted).to.deep.equal(counted.map((_, at) => at + 1))
    } finally {
      for (const child of children) {
        child.removeAllListeners('exit')
        if (child.exitCode !== null) continue
        const exited = once(child, 'exit')
        child.kill('SIGKILL')
        await exited
      }
      await node.close()
    }
  })
})
