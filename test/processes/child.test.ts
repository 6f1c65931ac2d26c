/** Tests the invariants of the helper that runs the child processes of other tests. */
import { rejects } from 'node:assert/strict'
import { expect } from 'chai'
import { endOf, killChild, nextMessage, spawnChild, watchOutput } from '../support/child.js'

describe('a child process of a test', () => {
  it('fails the waits for a message and for output when it exits', async () => {
    const child = spawnChild(process.execPath, ['-p', 'process.exitCode = 3'])
    const prints = watchOutput(child.stdout)
    await rejects(nextMessage(child), /exited with 3/)
    await rejects(nextMessage(child), /exited with 3/)
    await rejects(prints(/ready/), /without matching \/ready\/: 3/)
    expect(await killChild(child)).to.equal(3)
  })

  it('is killed when its parent exits', async () => {
    const program = `import { spawnChild } from '${new URL('../support/child.js', import.meta.url)}'
      const orphan = 'while (process.ppid === ' + process.pid + '); console.log("survived")'
      spawnChild(process.execPath, ['-e', orphan], { stdio: 'inherit' })
      process.exit()`
    const parent = spawnChild(process.execPath, ['--input-type=module', '-e', program])
    expect(await endOf(parent)).to.deep.equal({ code: 0, out: '', error: '' })
  })
})
