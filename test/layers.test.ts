/**
 * Checks the structure of the source: the direction of imports, the purity of the Raft core, opening comments, and a
 * lock file that names no registry.
 */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { expect } from 'chai'
import ts from 'typescript'
import {
  clockViolations,
  cycleViolations,
  entryPointViolations,
  importViolations,
  listSources,
  openingViolations,
  privateInterfaceViolations,
  purityViolations,
  rewritingViolations,
  type SourceFile,
  snapshotNameViolations,
} from './support/source-rules.js'

const root = fileURLToPath(new URL('../..', import.meta.url))
const readSources = (directory: string): SourceFile[] =>
  listSources(join(root, directory)).map((path) => ({ path, text: readFileSync(join(root, directory, path), 'utf8') }))
const sources = readSources('src')

describe('the structure of the source', () => {
  it('has source files to check', () => {
    expect(sources.map(({ path }) => path)).to.include.members([
      'base/errors.ts',
      'kv/kv.ts',
      'raft/types.ts',
      'transport/transport.ts',
    ])
  })

  it('imports only downwards', () => {
    expect(sources.flatMap(importViolations)).to.deep.equal([])
  })

  it('has no import cycle between files or between directories', () => {
    expect(cycleViolations(sources)).to.deep.equal([])
  })

  it('has no import cycle in the simulators', () => {
    expect(cycleViolations(readSources('sim'))).to.deep.equal([])
  })

  it('keeps the core free of clocks, randomness, asynchrony and I/O', () => {
    expect(sources.filter(({ path }) => path.startsWith('raft/')).flatMap(purityViolations)).to.deep.equal([])
  })

  it('uses the clock and the event loop only through the runtime', () => {
    const others = sources.filter(({ path }) => path !== 'base/runtime.ts' && !path.startsWith('testing/'))
    expect(others.flatMap(clockViolations)).to.deep.equal([])
  })

  it('uses no private interface of Node.js', () => {
    expect(sources.flatMap(privateInterfaceViolations)).to.deep.equal([])
  })

  it('rewrites no finished message', () => {
    expect(sources.flatMap(rewritingViolations)).to.deep.equal([])
  })

  it('has no two classes with the same name', () => {
    const names = sources.flatMap(({ text }) => text.match(/(?<=^(?:export )?(?:abstract )?class )\w+/gm) ?? [])
    expect(names).to.include('Membership')
    expect(names.filter((name, at) => names.indexOf(name) !== at)).to.deep.equal([])
  })

  it('names the kind of every snapshot other than that of kv.snapshot()', () => {
    expect(sources.flatMap(snapshotNameViolations)).to.deep.equal([])
    const text = 'export async function takeSnapshot() {}'
    expect(snapshotNameViolations({ path: 'backup/new.ts', text })).to.have.length(1)
  })

  it('spreads no object literal, which would hide a misspelled property from the compiler', () => {
    expect(sources.filter(({ text }) => text.includes('...{')).map(({ path }) => path)).to.deep.equal([])
  })

  it('uses import.meta in one module, because bundling moves code', () => {
    // Comments and messages mention it too.
    const usesMeta = (node: ts.Node): boolean =>
      (ts.isMetaProperty(node) && node.name.text === 'meta') || (node.forEachChild(usesMeta) ?? false)
    const users = sources.filter(
      ({ path, text }) =>
        text.includes('import.meta') && usesMeta(ts.createSourceFile(path, text, ts.ScriptTarget.Latest)),
    )
    expect(users.map(({ path }) => path)).to.deep.equal(['base/package-files.ts'])
  })

  it('opens every file with a header comment', () => {
    expect(sources.flatMap(openingViolations)).to.deep.equal([])
  })

  it('has only re-exports in index.ts', () => {
    expect(sources.filter(({ path }) => path === 'index.ts').flatMap(entryPointViolations)).to.deep.equal([])
  })
})

describe('the structure checker', () => {
  const imports: [string, string, boolean][] = [
    ['lock/mutex.ts', `import type { KV } from '../kv/kv.js'`, true],
    ['lock/mutex.ts', `import { ClosedError } from '../base/errors.js'`, true],
    ['lock/mutex.ts', `import { Host } from '../engine/host.js'`, false],
    ['lock/mutex.ts', `import type { Host } from '../engine/host.js'`, false],
    ['lock/mutex.ts', `export * from '../raft/types.js'`, false],
    ['lock/mutex.ts', `const raft = await import('../raft/raft.js')`, false],
    ['lock/deep/mutex.ts', `import { x } from '../../shard/router.js'`, false],
    ['lock/mutex.ts', `import { readFile } from 'node:fs/promises'`, false],
    [
      'mapreduce/worker.ts',
      `import { Lock } from '../lock/index.js'\nimport { Messenger } from '../transport/messenger.js'`,
      true,
    ],
    ['mapreduce/worker.ts', `import { Router } from '../shard/router.js'`, false],
    ['mapreduce/worker.ts', `import { store } from '../engine/storage/log-store.js'`, false],
    [
      'raft/election.ts',
      `import { CorruptionError } from '../base/errors.js'\nimport { Writer } from '../base/codec.js'`,
      true,
    ],
    ['raft/election.ts', `import { systemRuntime } from '../base/runtime.js'`, false],
    ['raft/election.ts', `import { performance } from 'node:perf_hooks'`, false],
    ['transport/tcp.ts', `import type { Entry } from '../raft/types.js'`, false],
    ['engine/host.ts', `import { router } from '../shard/router.js'`, false],
    ['engine/host.ts', `import { KvMachine } from './machine/kv-machine.js'`, true],
    ['engine/machine/kv-machine.ts', `import { Host } from '../host.js'`, false],
    ['engine/storage/leveldb/database.ts', `import { commit } from '../../../protocol/entries/command.js'`, false],
    ['shard/client/kv-client.ts', `import type { KvService } from '../../engine/service/kv-service.js'`, false],
    ['shard/router.ts', `import type { Engine } from '../engine/engine.js'`, false],
    ['kv/kv.ts', `import type { View } from '../view/view.js'`, false],
    ['protocol/limits.ts', `import type { KV } from '../kv/kv.js'`, false],
    ['shard/client/scan.ts', `import { Membership } from '../../cluster/membership.js'`, false],
    ['engine/host.ts', `import { openNode } from '../node.js'`, false],
    ['node/node.ts', `import { network } from '../testing/index.js'`, false],
    ['node/node.ts', `import { Router } from '../shard/router.js'`, true],
    ['index.ts', `export { openNode } from './node/node.js'`, true],
    ['index.ts', `export { network } from './testing/index.js'`, false],
    ['gadgets/new.ts', '', false],
  ]
  for (const [path, text, allowed] of imports) {
    it(`${allowed ? 'accepts' : 'refuses'} ${text.replaceAll('\n', '; ') || 'a directory that is not a layer'} in ${path}`, () => {
      expect(importViolations({ path, text }).length === 0).to.equal(allowed)
    })
  }

  it('finds a cycle between files, and one between directories whose files have none', () => {
    const cyclesOf = (imports: Record<string, string>) =>
      cycleViolations(
        Object.entries(imports).map(([path, from]) => ({ path, text: `import type { A } from '${from}'` })),
      )
    expect(cyclesOf({ 'x/a.ts': './b.js', 'x/b.ts': './a.js' })).to.deep.equal(['x/a.ts -> x/b.ts -> x/a.ts'])
    expect(cyclesOf({ 'x/a.ts': '../y/b.js', 'y/c.ts': '../x/d.js' })).to.deep.equal(['x -> y -> x'])
    expect(cyclesOf({ 'x/a.ts': '../y/b.js', 'y/b.ts': './c.js' })).to.deep.equal([])
  })

  const impure = [
    'const now = Date.now()',
    'const chance = Math.random()',
    'setTimeout(() => {}, 1)',
    'async function step() {}',
    'const run = async () => {}',
    'export class Raft { async step() { await 1 } }',
    'let pending: Promise<void>',
    'process.nextTick(() => {})',
    'const all = { Date }',
  ]
  for (const text of impure) {
    it(`detects impure code in: ${text}`, () => {
      expect(purityViolations({ path: 'raft/sample.ts', text })).to.not.deep.equal([])
    })
  }

  it('ignores forbidden names in properties and comments', () => {
    const text = `// No Promise, Date or await here.\nexport interface A { process: number }\nexport const f = (a: A) => a.process + Math.max(1, 2)`
    expect(purityViolations({ path: 'raft/sample.ts', text })).to.deep.equal([])
  })

  it('detects clocks and timers that bypass the runtime', () => {
    const violations = (text: string) => clockViolations({ path: 'shard/sample.ts', text })
    for (const text of [
      'setTimeout(() => {}, 1)',
      'const now = Date.now()',
      'new Date()',
      'new Date',
      'new Date(...none)',
      'Date(0)',
      'new Date(Date.now())',
      'process.nextTick(end)',
      'queueMicrotask(end)',
    ])
      expect(violations(text), text).to.have.length(1)
    expect(violations('new Date(timeMs)')).to.deep.equal([])
    expect(
      violations(`import { queueMicrotask } from '../base/runtime.js'\nqueueMicrotask(() => runtime.schedule(1, end))`),
    ).to.deep.equal([])
  })

  it('detects private interfaces and replaced methods of Node.js', () => {
    const violations = (text: string) => privateInterfaceViolations({ path: 'transport/sample.ts', text })
    for (const text of [
      'socket._handle.fd',
      `server['_connections']`,
      'const { _readableState } = socket',
      'Object.getOwnPropertySymbols(resource)',
      `process.binding('tcp_wrap')`,
      `import { parsers } from 'node:_http_common'`,
      'socket.push = (chunk) => true',
      'process.abort = onAbort',
    ])
      expect(violations(text), text).to.have.length(1)
    expect(violations('const { transport: _ } = options; process.exitCode = 1; this.push = push')).to.deep.equal([])
  })

  it('detects the rewriting of a message', () => {
    const violations = (text: string) => rewritingViolations({ path: 'command/sample.ts', text })
    for (const text of [
      'error.message = named',
      'error.stack += more',
      `cause.message.split(':')[0].replace(/a/, 'b')`,
      `messageOf(error).replaceAll(copy, location)`,
      "line.replace('`force`', '--force')",
    ])
      expect(violations(text), text).to.have.length(1)
    expect(violations(`new Error(path.replace(/a/, 'b') + cause.message)`)).to.deep.equal([])
  })

  it('finds a file without an opening comment, and an index that does more than re-export', () => {
    expect(openingViolations({ path: 'a.ts', text: 'export const a = 1 // late' })).to.have.length(1)
    expect(
      entryPointViolations({ path: 'index.ts', text: `export * from './node.js'\nexport const a = 1` }),
    ).to.have.length(1)
  })
})

describe('package.json', () => {
  it('has a lock file that names no registry', () => {
    // A `resolved` field or a registry address would tie every installation to that registry. Without them, `npm ci`
    // uses the configured one.
    expect(readFileSync(join(root, 'package-lock.json'), 'utf8')).to.not.match(/"resolved":|\/\/[^"]*registry/)
  })
})
