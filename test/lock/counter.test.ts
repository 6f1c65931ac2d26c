/**
 * Tests a counter under a lock, with real processes that are stopped between their read and their write for longer than
 * their lease (hazards l1, p6). No number may be counted twice, and the other processes must make progress.
 */
import type { ChildProcess } from 'node:child_process'
import { fileURLToPath } from 'node:url'
import { expect } from 'chai'
import { openNode } from '../../src/index.js'
import { tcp } from '../../src/transport/tcp.js'
import { forkChild, killChild, sendTo } from '../support/child.js'
import { withTempDirectory } from '../support/directories.js'

/** Each renewal is a write, so the TTL must leave a slow disk time for several. */
const ttlMs = 2000
const stops = 3

it('a guarded counter never counts twice when processes are paused for longer than their lease', () => {
  return withTempDirectory(async (location) => {
    const transport = tcp({ listen: '127.0.0.1:0' })
    const node = await openNode({ id: 'a', location, transport, bootstrap: true })
    const program = fileURLToPath(new URL('./support/counter-process.js', import.meta.url))
    const children = Array.from({ length: 3 }, () => forkChild(program, [transport.address, `${ttlMs}`]))
    const counted: number[] = []
    const refusals: string[] = []
    let stopped: ChildProcess | null = null
    // The processes that were resumed and have not noticed their loss yet. On a slow machine, others lose the lock too.
    const late = new Set<ChildProcess>()
    let begunStops = 0
    try {
      await new Promise<void>((resolve, reject) => {
        for (const child of children) {
          child.on('exit', () => reject(new Error('a process has ended')))
          child.on('message', ({ step, value }: { step: string; value: number }) => {
            if (step === 'read') {
              // Periodically stop a process here. Its permission to write is delivered when it resumes.
              if (stopped === null && counted.length >= 3 * begunStops && begunStops < stops) {
                stopped = child
                begunStops++
                child.kill('SIGSTOP')
              }
              sendTo(child, 'write')
            } else if (step === 'counted') {
              counted.push(value)
              // Another process has the lock now, so resume the stopped one.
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
      await Promise.all(children.map((child) => killChild(child)))
      await node.close()
    }
  })
})
