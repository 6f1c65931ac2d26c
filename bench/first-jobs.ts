/**
 * `node dist/bench/first-jobs.js [checkout]`: the CPU time of the first jobs of a new process. One is a word count over
 * three records in a local store, and the others are the two jobs of the demo on three members. With the directory of
 * another built checkout, the two builds take turns. See bench/jobs.md for the results.
 *
 * Invariant: every measurement has a process of its own, and all builds get the same input and options.
 */
import assert from 'node:assert/strict'
import { fork } from 'node:child_process'
import { once } from 'node:events'
import { join, resolve } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import PQueue from 'p-queue'
import { collectDocumentation } from '../examples/demo/corpus.js'
import { freeAddresses, Workspace } from '../scripts/workspace.js'
import { cpuSecondsWithChildren } from './job-costs.js'
import { reportNode } from './versions.js'

const root = fileURLToPath(new URL('../../', import.meta.url))
const rounds = { tiny: 9, demo: 3 }

interface Cost {
  readonly cpuSeconds: number
  readonly tasks: number
  readonly pairs: number
}

async function measure(workload: string, checkout: string, directory: string): Promise<Cost> {
  const urlOf = (path: string) => pathToFileURL(join(checkout, 'dist', path))
  const quorate: typeof import('quorate') = await import(urlOf('bundle/index.js').href)
  const { tcp }: typeof import('quorate/transport/tcp') = await import(urlOf('bundle/transport/tcp.js').href)
  const names = workload === 'tiny' ? ['word-count'] : ['word-count', 'inverted-index']
  const jobs = Object.fromEntries(names.map((name) => [name, urlOf(`examples/jobs/${name}.js`)]))
  const nodes = (await freeAddresses(3)).map((address, at) => ({ id: `n${at}`, address }))
  const openMember = ({ id, address }: (typeof nodes)[number]) =>
    quorate.openNode({
      id,
      jobs,
      location: join(directory, id),
      transport: tcp({ listen: address }),
      bootstrap: { nodes, groups: 2 },
    })
  const stores =
    workload === 'tiny'
      ? [await quorate.openLocal({ location: directory, jobs })]
      : await Promise.all(nodes.map(openMember))
  const store = stores[0]!
  const documents =
    workload === 'tiny'
      ? ['a', 'b', 'c'].map((key) => ({ key, value: 'to be or not to be' }))
      : (await collectDocumentation(join(root, 'node_modules'))).documents
  await new PQueue({ concurrency: 32 }).addAll(
    documents.map((each) => () => store.kv.put(`docs/${each.key}`, each.value)),
  )

  const startSeconds = cpuSecondsWithChildren()
  let [tasks, pairs] = [0, 0]
  for (const job of names) {
    const input = quorate.fromKv({ prefix: 'docs/' })
    const output = workload === 'tiny' ? quorate.toArray() : quorate.toKv({ prefix: `${job}/` })
    const { stats } = await store.mapReduce({ job, input, output, splitBytes: 512 * 1024 }).result()
    tasks += stats.attempts
    pairs += stats.outputPairs
  }
  const cpuSeconds = cpuSecondsWithChildren() - startSeconds
  await Promise.all(stores.map((each) => each.close()))
  return { cpuSeconds, tasks, pairs }
}

async function compare(checkouts: readonly string[]): Promise<void> {
  reportNode()
  const workspace = new Workspace('quorate-first-jobs')
  let runs = 0
  try {
    for (const [workload, count] of Object.entries(rounds)) {
      const costs = checkouts.map((): Cost[] => [])
      for (let round = 0; round < count; round++)
        for (const [at, checkout] of checkouts.entries()) {
          const child = fork(fileURLToPath(import.meta.url), [
            workload,
            checkout,
            join(workspace.directory, `${runs++}`),
          ])
          child.on('message', (cost: Cost) => costs[at]!.push(cost))
          assert.equal((await once(child, 'close'))[0], 0)
        }
      assert.equal(new Set(costs.flat().map(({ pairs }) => pairs)).size, 1)
      for (const [at, checkout] of checkouts.entries()) {
        const { cpuSeconds, tasks } = costs[at]!.sort((left, right) => left.cpuSeconds - right.cpuSeconds)[count >> 1]!
        console.log(`${workload}, ${checkout}: ${cpuSeconds.toFixed(2)} s of CPU, ${tasks} tasks`)
      }
    }
  } finally {
    await workspace.close()
  }
}

if (process.send === undefined) await compare([root, ...process.argv.slice(2).map((path) => resolve(path))])
else process.send(await measure(process.argv[2]!, process.argv[3]!, process.argv[4]!))
