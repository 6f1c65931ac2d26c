/**
 * Runs this release and a synthetic next release in one process. The next release is a patched copy of the compiled
 * files: it supports the next protocol version, and writes log entries that this release cannot apply.
 */
import { cp, mkdtemp, readFile, rm, symlink, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import { protocol } from '../../src/base/protocol.js'
import type * as Index from '../../src/index.js'
import type * as Tcp from '../../src/transport/tcp.js'

export interface Release {
  readonly openNode: typeof Index.openNode
  readonly tcp: typeof Tcp.tcp
}

export interface NextRelease extends Release {
  /**
   * The protocol version from which it writes the new entries. A test lowers it to simulate the mistake that protocol
   * versions exist to prevent.
   */
  writesFrom: number
  /** The number of log entries in the new format that its leaders have written in this test. */
  newEntries: number
  /** Imports one of its modules by the path below `src`. */
  readonly load: (file: string) => Promise<Record<string, unknown>>
}

const compiled = fileURLToPath(new URL('../../src/', import.meta.url))
const modules = fileURLToPath(new URL('../../../node_modules', import.meta.url))

/** Builds the next release before the tests of the current suite, which share it. Only one suite of a file may do so. */
export function useNextRelease(): NextRelease {
  const next = {} as NextRelease
  let directory: string
  before(async () => {
    directory = await mkdtemp(join(tmpdir(), 'quorate-test-'))
    // The patched code reaches the object through a global variable, so its members must run in this thread.
    Object.assign(globalThis, { quorateNextRelease: Object.assign(next, await build(directory)) })
  })
  beforeEach(() => {
    next.writesFrom = protocol.latest + 1
    next.newEntries = 0
  })
  after(() => rm(directory, { recursive: true, force: true }))
  return next
}

async function build(directory: string): Promise<Release & Pick<NextRelease, 'load'>> {
  await cp(compiled, join(directory, 'dist/src'), {
    recursive: true,
    filter: (file) => !file.endsWith('.map') && !file.endsWith('.d.ts'),
  })
  await symlink(join(compiled, '../native'), join(directory, 'dist/native'))
  await symlink(modules, join(directory, 'node_modules'))
  await writeFile(join(directory, 'package.json'), '{ "type": "module" }')
  const change = async (file: string, changes: readonly (readonly [string, string])[]) => {
    const path = join(directory, 'dist/src', file)
    let text = await readFile(path, 'utf8')
    for (const [before, after] of changes) {
      if (text.split(before).length !== 2) throw new Error(`Expected ${file} to contain "${before}" exactly once`)
      text = text.replace(before, after)
    }
    await writeFile(path, text)
  }
  await change('base/protocol.js', [[`latest: ${protocol.latest}`, `latest: ${protocol.latest + 1}`]])
  await change('protocol/entries/command.js', [
    ['version > batchVersion', 'version > 99'],
    ['version !== batchVersion', 'version < batchVersion'],
  ])
  await change('engine/service/write-service.js', [
    [
      'stampEntry(payload,',
      'if (this.#context.ownership.protocolVersion >= quorateNextRelease.writesFrom) { payload[0] = 99; quorateNextRelease.newEntries++; }\n        stampEntry(payload,',
    ],
  ])
  const load = (file: string) => import(pathToFileURL(join(directory, 'dist/src', file)).href)
  const [{ openNode }, { tcp }] = (await Promise.all([load('index.js'), load('transport/tcp.js')])) as [
    typeof Index,
    typeof Tcp,
  ]
  return { openNode, tcp, load }
}
