/** Helpers for the tests of continuous backup. */
import { readdirSync } from 'node:fs'
import { join } from 'node:path'
import { expect } from 'chai'
import { Seams } from '../../../sim/nodes/seams.js'
import { StoreSource } from '../../../src/backup/archive/store-source.js'
import { createInitFile } from '../../../src/engine/directory/directory.js'
import {
  type ArchiveOptions,
  type KV,
  type LocalStore,
  type Node,
  openLocal,
  type RestoreInput,
  verifyArchive,
} from '../../../src/index.js'
import { DirectoryStore } from '../../../src/objects/directory-store.js'
import { failureOf, until } from '../../support/conditions.js'
import { withTempDirectory } from '../../support/directories.js'
import { withWarnings } from '../../support/warnings.js'

export const statusOf = (owner: LocalStore | Node) => ('status' in owner ? owner.status() : owner).archive!

/** Waits for a point that has all writes so far, and resolves to its time. */
export async function nextPoint(owner: LocalStore | Node): Promise<number> {
  const sinceMs = Date.now()
  // An idle store takes its next point only after a minute.
  const isStored = async () => {
    const nowMs = Date.now()
    const { ageMs, lastPointAtMs } = statusOf(owner)
    if (lastPointAtMs !== null && nowMs - ageMs > sinceMs) return true
    await owner.kv.put('~tick', '')
    return false
  }
  await until(isStored, () => statusOf(owner), 90_000, 30)
  return statusOf(owner).lastPointAtMs!
}

/** Lists all entries with their versions and revisions, except the key that `nextPoint` writes. */
export async function contentOf(kv: KV): Promise<string[]> {
  const lines: string[] = []
  for await (const { key, value, version, revision } of kv.scan())
    lines.push(`${Buffer.from(key).toString('latin1')} ${version} ${revision} ${Buffer.from(value).toString('latin1')}`)
  return lines.filter((line) => !line.startsWith('~tick '))
}

export function withRestored<Result>(input: RestoreInput, read: (store: LocalStore, atMs: number) => Promise<Result>) {
  return withTempDirectory(async (location) => {
    await using store = await openLocal({ location })
    return await read(store, (await store.restore(input)).pointAtMs!)
  })
}

export const restoredContent = (input: RestoreInput) => withRestored(input, ({ kv }) => contentOf(kv))

export async function expectFailure(call: Promise<unknown>, code: string, message = /./): Promise<Error> {
  const error = (await failureOf(call)) as Error
  expect(error, `${error}`).to.have.property('code', code)
  expect(error.message).to.match(message)
  return error
}

/** A temporary directory with an archive, whose writes a test can intercept. */
export class ArchiveSite {
  readonly to: string
  readonly seams = new Seams()
  /** Runs before each operation on the destination in this thread. */
  intercept: ((operation: string, name: string, store: DirectoryStore) => unknown) | undefined

  constructor(
    readonly directory: string,
    readonly warnings: readonly string[],
  ) {
    this.to = join(directory, 'archive')
    const site = this
    for (const operation of ['put', 'get', 'list', 'delete'] as const)
      this.seams.replace(
        DirectoryStore,
        operation as 'put',
        (original) =>
          async function (...args) {
            await site.intercept?.(operation, args[0], this)
            return original.apply(this, args)
          },
      )
  }

  /** Lets a store start empty beside the timelines of others. */
  init(name = 'data'): Promise<void> {
    return createInitFile(join(this.directory, name))
  }

  open(archive: Partial<ArchiveOptions> = {}, name = 'data'): Promise<LocalStore> {
    return openLocal({ location: join(this.directory, name), archive: { to: this.to, intervalMs: 100, ...archive } })
  }

  /** Opens the store, puts a key, closes it, and resolves to its content and its last point. */
  async write(key: string, archive?: Partial<ArchiveOptions>, name?: string) {
    await using store = await this.open(archive, name)
    await store.kv.put(key, `the value of ${key}`)
    const content = await contentOf(store.kv)
    await store.close()
    return { content, at: store.archive!.lastPointAtMs!, status: store.archive! }
  }

  /** Returns a function that resolves once the archiver has completed `count` more calls of this method. */
  callsOf(method: 'hold' | 'readChanges'): (count: number) => Promise<void> {
    let calls = 0
    this.seams.replace(
      StoreSource,
      method as 'hold',
      (original) =>
        function (...args) {
          return original.apply(this, args).finally(() => calls++)
        },
    )
    return (count) => {
      const end = calls + count
      return until(() => calls >= end)
    }
  }

  files(): string[] {
    const entries = readdirSync(this.to, { recursive: true, withFileTypes: true }).filter((entry) => entry.isFile())
    return entries.map(({ parentPath, name }) => join(parentPath, name)).sort()
  }

  async problems(encryptionKey?: ArchiveOptions['encryptionKey']): Promise<string[]> {
    return (await verifyArchive(this.to, encryptionKey === undefined ? {} : { encryptionKey })).flatMap(
      ({ problems }) => problems,
    )
  }
}

export const outage = () => Promise.reject(new Error('the destination is down'))

export function scenario(title: string, run: (site: ArchiveSite, context: Mocha.Context) => Promise<void>): void {
  it(title, function () {
    return withTempDirectory((directory) =>
      withWarnings('QUORATE_ARCHIVE', (warnings) => {
        const site = new ArchiveSite(directory, warnings)
        return run(site, this).finally(() => site.seams.remove())
      }),
    )
  })
}
