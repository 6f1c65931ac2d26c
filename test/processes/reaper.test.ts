/** Tests that the harness leaves nothing behind when it is killed mid-test. */

import { existsSync, readFileSync } from 'node:fs'
import { expect } from 'chai'
import { forkChild, killChild, nextMessage } from '../support/child.js'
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
    const harness = forkChild(new URL('./reaper-program.js', import.meta.url))
    const left = await nextMessage<Resources>(harness)
    expect(left.pids.every(isAlive)).to.equal(true)
    expect(existsSync(left.directory)).to.equal(true)
    const mounts = () => readFileSync('/proc/self/mounts', 'utf8')
    if (left.mount !== null) expect(mounts()).to.include(left.mount)
    await killChild(harness)
    await until(
      () => !left.pids.some(isAlive) && !existsSync(left.directory) && !mounts().includes(left.directory),
      'everything is cleaned up',
    )
  })
})
