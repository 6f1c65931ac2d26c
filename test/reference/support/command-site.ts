/**
 * A directory with input files, a local store and a cluster, in which commands run. The store and the cluster start
 * with the same keys.
 */
import { createWriteStream } from 'node:fs'
import { mkdtemp, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { runCommand } from '../../../src/command/command.js'
import { commands } from '../../../src/command/commands.js'
import { type MemberOptions, type Node, openLocal, openNode, type Store } from '../../../src/index.js'
import { Queue } from '../../../src/queue/index.js'
import { tcp } from '../../../src/transport/tcp.js'
import type { Ending } from '../../support/child.js'
import { until } from '../../support/conditions.js'

/** The secret of the client with this prefix, or of the nodes. */
export const secretOf = (prefix = 'nodes') => prefix.padEnd(32, '#')

async function fill(kv: Store): Promise<void> {
  for (const key of ['other', 'shop/a', 'shop/b']) await kv.put(key, 'tea')
  await kv.view('people/').withIndex('name', String).buildIndexes()
  const queue = new Queue(kv, 'mails', { maxAttempts: 1 })
  await queue.add('data', { id: 'first' })
  await using _worker = queue.work(() => Promise.reject(new Error('bounced')))
  await until(async () => (await queue.counts()).failed === 1)
}

export type Site = Awaited<ReturnType<typeof openSite>>

/** Changes the working directory and the environment of this process until the site is closed. */
export async function openSite() {
  const directory = await mkdtemp(join(tmpdir(), 'quorate-test-'))
  const previous = { directory: process.cwd(), env: process.env }
  const nodes: Node[] = []
  async function open(
    location: string,
    options: Partial<MemberOptions> = { bootstrap: { groups: 1, shards: 2, replicas: 1 } },
  ) {
    const clients = ['shop/', 'queues/', 'queues/mails/'].map((prefix) => ({ prefix, secret: secretOf(prefix) }))
    const transport = tcp({ listen: '127.0.0.1:0', secret: secretOf(), clients })
    const node = await openNode({
      location,
      id: location,
      transport,
      thread: false,
      workers: 1,
      requestTimeoutMs: 60_000,
      ...options,
    })
    nodes.push(node)
    await node.ready()
    return { node, address: transport.address }
  }
  process.chdir(directory)
  const { node, address } = await open('a')
  process.env = { ...process.env, QUORATE_SEEDS: address, QUORATE_SECRET: secretOf() }
  await using store = await openLocal({ location: 'local' })
  await Promise.all([fill(node.kv), fill(store.kv)])
  await store.backup(createWriteStream('backup'))
  await (await open('stopped')).node.close()
  await writeFile(
    'tcp.mjs',
    `import { tcp } from '${new URL('../../../src/transport/tcp.js', import.meta.url)}'
    export default (settings) => tcp({ ...settings, secret: '${secretOf()}' })`,
  )
  await writeFile('rows.csv', 'id,amount\n1,2\n3,4\n')
  // Detection would choose differently for most properties of this file.
  await writeFile('odd.csv', Buffer.from("a,b\nc|d\n%note\n'\xe9\\'|'|2|extra\n", 'latin1'))
  await writeFile('array.jsonl', '[{"a":1},{"a":2}]\n')

  /** Runs a command in this process. `watch` is given a change, and its output fails after the first line. */
  async function run(line: string): Promise<Ending> {
    const text = { out: '', error: '' }
    const isWatch = line.startsWith('watch ')
    let hasEnded = false
    const { env } = process
    // The module has its own secret, and the variable is refused beside it.
    const { QUORATE_SECRET: _, ...withoutSecret } = env
    if (line.includes('--transport')) process.env = withoutSecret
    const ended = runCommand(commands, line.split(' '), {
      out(printed) {
        text.out += `${printed}\n`
        if (isWatch) throw new Error('The reader has gone')
      },
      error: (printed) => (text.error += printed),
    }).finally(() => {
      process.env = env
      hasEnded = true
    })
    if (isWatch) await until(() => node.kv.put('shop/b', 'tea').then(() => hasEnded))
    const code = await ended
    return text.error.endsWith('The reader has gone') ? { ...text, code: 0, error: '' } : { ...text, code }
  }

  async function close(): Promise<void> {
    await Promise.all(nodes.map((each) => each.close()))
    process.chdir(previous.directory)
    process.env = previous.env
    await rm(directory, { recursive: true, force: true })
  }
  return { directory, node, address, open, run, close }
}
