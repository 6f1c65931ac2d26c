/**
 * The program that workspace.test.ts runs. It starts a Node.js child and an external program, prints their pids, and
 * exits in the way that its argument selects. This file is also the Node.js child.
 */
import { strict as assert } from 'node:assert'
import { existsSync } from 'node:fs'
import { notify, serve } from '../../scripts/child.js'
import { Workspace } from '../../scripts/workspace.js'

async function main(mode: string): Promise<void> {
  const workspace = new Workspace('quorate-workspace-test')
  const notifications: unknown[] = []
  const child = await workspace.fork('child', new URL(import.meta.url), {
    argument: 'child',
    onNotification: (message) => notifications.push(message),
  })
  const external = workspace.spawn('foreign', process.execPath, [
    '-e',
    'require("fs").writeFileSync("pid", String(process.pid)); setInterval(() => {}, 1000)',
  ])
  const pids = [await child.call<number>('pid'), await child.call<number>('pidIn', workspace.directory)]
  console.log(JSON.stringify({ directory: workspace.directory, pids }))
  switch (mode) {
    case 'close':
      await workspace.close()
      return
    case 'throw':
      throw new Error('requested failure')
    case 'commands':
      assert.deepEqual(await child.call('echo', { bytes: new Uint8Array([1, 2]) }), { bytes: new Uint8Array([1, 2]) })
      await assert.rejects(child.call('fail'), /In process child: .*requested failure/)
      assert.deepEqual(notifications, ['echoing'])
      await external.stop()
      await child.kill()
      await assert.rejects(child.call('echo'), /has exited/)
      await workspace.close()
      assert.equal(existsSync(workspace.directory), false)
      return
    default:
      setInterval(() => {}, 1000)
  }
}

/** Waits until the external program has written its pid. */
async function pidIn(directory: string): Promise<number> {
  const { readFile } = await import('node:fs/promises')
  for (;;) {
    const text = await readFile(`${directory}/pid`, 'utf8').catch(() => '')
    if (text !== '') return Number(text)
    await new Promise((resolve) => setTimeout(resolve, 20))
  }
}

if (process.argv[2] === '"child"') {
  // This timer keeps the child alive until it is stopped, as a node's sockets would.
  setInterval(() => {}, 1000)
  const echo = (value: unknown) => {
    notify('echoing')
    return value
  }
  const fail = () => {
    throw new Error('requested failure')
  }
  serve({ pid: () => process.pid, pidIn, echo, fail }, async () => {})
} else await main(process.argv[2]!)
