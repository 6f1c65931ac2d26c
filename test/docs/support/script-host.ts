/**
 * The process that runs the JavaScript and TypeScript blocks of one page. One process serves the whole page, because
 * starting Node.js costs more than most examples.
 *
 * It reads one request per line from standard input, and prints the marker in its first argument after each. When the
 * input ends, it calls the page's SIGTERM handlers and closes what it opened. It must then exit without help, which
 * proves that the examples close what they open.
 */
import { createInterface } from 'node:readline'
import { pathToFileURL } from 'node:url'
import { openNode } from 'quorate'
import { tcp } from 'quorate/transport/tcp'

export interface HostRequest {
  /** A module to import. If it exports `close`, that is called at the end of the page. */
  readonly path: string
  /** Whether the module uses the variable `node` without declaring it. */
  readonly usesNode: boolean
}

const [marker, listen] = process.argv.slice(2) as [string, string]
const globals = globalThis as { node?: AsyncDisposable }
const closers: (() => PromiseLike<unknown>)[] = []

for await (const line of createInterface({ input: process.stdin })) {
  const { path, usesNode } = JSON.parse(line) as HostRequest
  if (usesNode && globals.node === undefined) {
    const options = { id: 'a', location: './default-node', bootstrap: true, thread: false }
    const node = await openNode({ ...options, transport: tcp({ listen }) })
    await node.ready()
    globals.node = node
    closers.unshift(() => node.close())
  }
  const { close } = (await import(pathToFileURL(path).href)) as { close?: () => Promise<void> }
  if (close !== undefined) closers.unshift(close)
  console.log(marker)
}
for (const handler of process.listeners('SIGTERM')) await handler('SIGTERM')
for (const close of closers) await close()
