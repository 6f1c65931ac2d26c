/**
 * Runs this release and a synthetic next release in one process. The next release is a patched copy of the compiled
 * files: it supports the next protocol version, and writes log entries that this release cannot apply.
 */
import { cp, mkdir, readFile, symlink, writeFile } from 'node:fs/promises'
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
  /** Returns the number of log entries in the new format that its leaders have written. */
  readonly newEntries: () => number
  /** Imports one of its modules by the path below `src`. */
  readonly load: (file: string) => Promise<Record<string, unknown>>
}

const compiled = fileURLToPath(new URL('../../src/', import.meta.url))
const modules = fileURLToPath(new URL('../../../node_modules', import.meta.url))
const counterOf = globalThis as unknown as Record<string, number>
let copies = 0

/**
 * Builds the next release in a directory. `writesFrom` is the protocol version from which it writes the new entries. A
 * lower value than the default simulates the mistake that protocol versions exist to prevent.
 */
export async function makeNextRelease(directory: string, writesFrom = protocol.latest + 1): Promise<NextRelease> {
  const counter = `quorateNewEntries${++copies}`
  counterOf[counter] = 0
  await mkdir(directory, { recursive: true })
  await cp(compiled, join(directory, 'src'), {
    recursive: true,
    filter: (file) => !file.endsWith('.map') && !file.endsWith('.d.ts'),
  })
  await symlink(modules, join(directory, 'node_modules'))
  await writeFile(join(directory, 'package.json'), '{ "type": "module" }')
  const change = async (file: string, changes: readonly (readonly [string, string])[]) => {
    const path = join(directory, 'src', file)
    let text = await readFile(path, 'utf8')
    for (const [before, after] of changes) {
      if (text.split(before).length !== 2) throw new Error(`Expected ${file} to contain "${before}" exactly once`)
      text = text.replace(before, after)
    }
    await writeFile(path, text)
  }
  await change('base/protocol.js', [[`latest: ${protocol.latest}`, `latest: ${protocol.latest + 1}`]])
  await change('kv/codec/command.js', [
    ['version > batchVersion', 'version > 99'],
    ['version !== batchVersion', 'version < batchVersion'],
  ])
  await change('engine/service/write-service.js', [
    [
      'stampEntry(payload,',
      `if (this.#context.ownership.protocolVersion >= ${writesFrom}) { payload[0] = 99; globalThis.${counter}++; }\n        stampEntry(payload,`,
    ],
  ])
  const load = (file: string) => import(pathToFileURL(join(directory, 'src', file)).href)
  const [{ openNode }, { tcp }] = (await Promise.all([load('index.js'), load('transport/tcp.js')])) as [
    typeof Index,
    typeof Tcp,
  ]
  return { openNode, tcp, load, newEntries: () => counterOf[counter]! }
}
