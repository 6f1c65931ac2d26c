/** Tests that the harness leaves nothing behind when it is killed mid-test. */

import { fork } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, readFileSync } from 'node:fs'
import { fileURLToPath } from 'node:url'
import { expect } from 'chai'
import { until } from '../support/conditions.js'
import { notRun } from '../support/not-run.js'

interface Resources {
  readonly pids: readonly number[]
  readonly directory: string
  readonly mount: string | null
}

/** Returns whether a process is running or paused. A zombie counts as dead. */
function isAlive(pid: number): boolean {
  try {
    return !/^\d+ \(.*\) [ZX]/s.test(readFileSync(`/proc/${pid}/stat`, 'utf8'))
  } catch {
    return false
  }
}

describe('the harness', () => {
  it('leaves no process, mount or directory when it is killed, not even a stopped process', async function () {
    if (!existsSync('/proc/self/stat')) notRun(this, 'this system has no /proc')
    const harness = fork(fileURLToPath(new URL('./reaper-program.js', import.meta.url)))
    const [left] = (await once(harness, 'message')) as [Resources]
    expect(left.pids.every(isAlive)).to.equal(true)
    expect(existsSync(left.directory)).to.equal(true)
    const mounts = () => readFileSync('/proc/self/mounts', 'utf8')
    if (left.mount !== null) expect(mounts()).to.include(left.mount)
    harness.kill('SIGKILL')
    await once(harness, 'exit')
    await until(
      () => !left.pids.some(isAlive) && !existsSync(left.directory) && !mounts().includes(left.directory),
      'everything is cleaned up',
    )
  })
})
