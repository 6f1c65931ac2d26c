/**
 * The program that workspace.test.ts runs. It starts a Node.js child and an external program, prints their pids, and
 * exits in the way that its argument selects. This file is also the Node.js child.
 */
import { strict as assert } from 'node:assert'
import { existsSync } from 'node:fs'
import { note, serve } from '../../scripts/child.js'
import { Workplace } from '../../scripts/workplace.js'

async function main(mode: string): Promise<void> {
  const workplace = new Workplace('quorate-workplace-test')
  const notes: unknown[] = []
  const child = await workplace.fork('child', new URL(import.meta.url), {
    argument: 'child',
    onNote: (message) => notes.push(message),
  })
  const foreign = workplace.spawn('foreign', process.execPath, [
    '-e',
    'require("fs").writeFileSync("pid", String(process.pid)); setInterval(() => {}, 1000)',
  ])
  const pids = [await child.ask<number>('pid'), await child.ask<number>('pidIn', workplace.folder)]
  console.log(JSON.stringify({ folder: workplace.folder, pids }))
  switch (mode) {
    case 'close':
      await workplace.close()
      return
    case 'throw':
      throw new Error('requested failure')
    case 'commands':
      assert.deepEqual(await child.ask('echo', { bytes: new Uint8Array([1, 2]) }), { bytes: new Uint8Array([1, 2]) })
      await assert.rejects(child.ask('fail'), /In process child: .*requested failure/)
      assert.deepEqual(notes, ['echoing'])
      await foreign.stop()
      await child.kill()
      await assert.rejects(child.ask('echo'), /has exited/)
      await workplace.close()
      assert.equal(existsSync(workplace.folder), false)
      return
    default:
      setInterval(() => {}, 1000)
  }
}

/** Waits until the external program has written its pid. */
async function pidIn(folder: string): Promise<number> {
  const { readFile } = await import('node:fs/promises')
  for (;;) {
    const text = await readFile(`${folder}/pid`, 'utf8').catch(() => '')
    if (text !== '') return Number(text)
    await new Promise((resolve) => setTimeout(resolve, 20))
  }
}

if (process.argv[2] === '"child"') {
  // This timer keeps the child alive until it is stopped, as a node's sockets would.
  setInterval(() => {}, 1000)
  const echo = (value: unknown) => {
    note('echoing')
    return value
  }
  const fail = () => {
    throw new Error('requested failure')
  }
  serve({ pid: () => process.pid, pidIn, echo, fail }, async () => {})
} else await main(process.argv[2]!)
