/**
 * The process that runs the JavaScript and TypeScript blocks of one page after another, because starting Node.js and
 * loading the package cost more than most pages.
 *
 * It reads one request per line from standard input, and prints the marker in its first argument after each. At the end
 * of a page, it calls the page's SIGTERM handlers and closes what it opened.
 *
 * Invariant: a page has ended only when nothing else keeps the process alive, which proves that its examples close what
 * they open.
 */
import { once } from 'node:events'
import { dirname } from 'node:path'
import { createInterface } from 'node:readline'
import { pathToFileURL } from 'node:url'
import { openNode } from 'quorate'
import { tcp } from 'quorate/transport/tcp'

interface ModuleRequest {
  /** A module to import, in the page's directory. If it exports `close`, that is called at the end of the page. */
  readonly path: string
  /** Whether the module uses the variable `store` without declaring it. */
  readonly usesStore: boolean
  /** The address for that store. */
  readonly listen: string
}

export type HostRequest = ModuleRequest | 'end of page'

const marker = process.argv[2]!
const environment = { ...process.env }
const globals = globalThis as Record<string, unknown>
const closers: (() => PromiseLike<unknown>)[] = []

async function runModule({ path, usesStore, listen }: ModuleRequest): Promise<void> {
  process.chdir(dirname(path))
  closers.push(async () => delete globals.store)
  if (usesStore && globals.store === undefined) {
    const options = { id: 'a', location: './default-node', bootstrap: true, thread: false }
    const node = await openNode({ ...options, transport: tcp({ listen }) })
    await node.ready()
    globals.store = node
    closers.unshift(() => node.close())
  }
  const { close } = (await import(pathToFileURL(path).href)) as { close?: () => Promise<void> }
  if (close !== undefined) closers.unshift(close)
}

async function endPage(): Promise<void> {
  for (const handler of process.listeners('SIGTERM')) await handler('SIGTERM')
  for (const close of closers.splice(0)) await close()
  process.stdin.unref()
  await once(process, 'beforeExit')
  if (process.exitCode) process.exit()
  process.stdin.ref()

  process.removeAllListeners('SIGTERM')
  for (const name of Object.keys(process.env)) if (!(name in environment)) delete process.env[name]
  Object.assign(process.env, environment)
}

for await (const line of createInterface({ input: process.stdin })) {
  const request = JSON.parse(line) as HostRequest
  await (request === 'end of page' ? endPage() : runModule(request))
  console.log(marker)
}
