/**
 * Unpacks and opens data directories written by an earlier release (docs/internals/fixtures.md), and compares them
 * with their expected content.
 */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { expect } from 'chai'
import type { FixtureContent } from '../../scripts/fixtures/basic.js'
import { type Runtime, systemRuntime } from '../../src/base/runtime.js'
import { type KV, type LocalStore, type Node, type OnUpgrade, openLocal, openNode } from '../../src/index.js'
import { MemoryNetwork } from '../../src/transport/memory.js'
import { unpackDirectory } from './directory-archive.js'
import { type Release, releaseCommits } from './released-build.js'

/** The releases whose directories need a migration. */
export const releases = [releaseCommits['0.1.0-preview'], releaseCommits['0.1.0']] as const
export type ReleasedCommit = (typeof releaseCommits)[Release]

export const releaseFixtures = [
  'cluster-closed',
  'cluster-killed',
  'single-closed',
  'single-killed',
  'local-closed',
  'local-killed',
] as const
export type ReleaseFixture = (typeof releaseFixtures)[number]

export const richFixtures = ['cluster-rich', 'local-rich'] as const

export function fixturePath(commit: ReleasedCommit, file: string): string {
  return fileURLToPath(new URL(`../../../test/fixtures/folders/${commit}/${file}`, import.meta.url))
}

export function contentOf(name: ReleaseFixture, commit: ReleasedCommit): FixtureContent {
  return JSON.parse(readFileSync(fixturePath(commit, `${name}.json`), 'utf8')) as FixtureContent
}

export async function unpackRelease(
  name: ReleaseFixture,
  directory: string,
  commit: ReleasedCommit = releaseCommits['0.1.0-preview'],
): Promise<FixtureContent> {
  await unpackDirectory(readFileSync(fixturePath(commit, `${name}.folder`)), directory)
  return contentOf(name, commit)
}

/**
 * Returns the options that open a fixture at the time when it was saved, so that its TTLs do not depend on today's date.
 * The releases before 0.5.0 saved no clock, and their TTLs stand still while their data is closed.
 */
export function clockOf({ savedAtMs }: { readonly savedAtMs?: number | undefined }): { runtime?: Runtime } {
  if (savedAtMs === undefined) return {}
  const offsetMs = savedAtMs - Date.now()
  return { runtime: { ...systemRuntime, wallClockMs: () => Date.now() + offsetMs } }
}

/** Returns the data directories within an unpacked fixture. */
export function locationsOf(name: ReleaseFixture, directory: string): string[] {
  if (name.startsWith('local')) return [directory]
  return (name.startsWith('single') ? ['a'] : ['a', 'b', 'c']).map((id) => join(directory, id))
}

/** Opens the stores of an unpacked fixture, calls `run` with the last one, and closes them. */
export async function withStores<T>(
  name: ReleaseFixture,
  directory: string,
  onUpgrade: OnUpgrade,
  run: (store: Node | LocalStore) => Promise<T>,
  clock: ReturnType<typeof clockOf> = {},
): Promise<T> {
  const network = new MemoryNetwork()
  const open = async (location: string) => {
    if (name.startsWith('local')) return openLocal({ location, onUpgrade, ...clock })
    return openNode({ location, onUpgrade, transport: network.transport(location.at(-1)!), ...clock })
  }
  const opened = await Promise.allSettled(locationsOf(name, directory).map(open))
  const stores = opened.flatMap((result) => (result.status === 'fulfilled' ? [result.value] : []))
  try {
    for (const result of opened) if (result.status === 'rejected') throw result.reason
    return await run(stores.at(-1)!)
  } finally {
    await Promise.all(stores.map((store) => store.close()))
  }
}

/** Checks that everything the release wrote is present. `others` is the number of keys added since. */
export async function checkContent(
  { kv, locks }: Node | LocalStore,
  content: FixtureContent,
  others = 0,
): Promise<void> {
  const { entries, deletedKeys, endingKeys, cursor, events, lockToken } = content
  const found = await kv.getMany(entries.map(({ key }) => key))
  const text = (bytes: Uint8Array) => Buffer.from(bytes).toString()
  expect(found.map((entry) => entry && { ...entry, key: text(entry.key), value: text(entry.value) })).to.deep.equal(
    entries,
  )
  expect(await kv.getMany(deletedKeys)).to.deep.equal(deletedKeys.map(() => undefined))
  for (const key of endingKeys) expect(await kv.ttlMs(key), key).to.be.within(29 * 86_400_000, 30 * 86_400_000)
  expect((await eventsFrom(kv, cursor, events.length)).sort()).to.deep.equal([...events].sort())
  // A killed store also left the lock's record, which holds the lock until its lease expires.
  const keys = await keysOf(kv.scan())
  const lockKeys = keys.filter(isLockKey)
  expect(keys.length - lockKeys.length).to.equal(others + entries.length + endingKeys.length)
  expect(await kv.count()).to.be.within(keys.length - lockKeys.length, keys.length)
  const lock = await locks.tryAcquire('report')
  if (lockKeys.length === 0) expect(lock, 'a lock that was released').to.not.equal(null)
  await lock?.release()
  if (lock !== null) expect(Number(lock.token)).to.be.above(Number(lockToken))
}

export const isLockKey = (key: string): boolean => key.startsWith('quorate/') && key.includes('report')

export async function keysOf(entries: AsyncIterable<{ readonly key: Uint8Array }>): Promise<string[]> {
  const keys: string[] = []
  for await (const { key } of entries) keys.push(Buffer.from(key).toString())
  return keys
}

export async function eventsFrom(kv: KV, cursor: string, count: number, prefix = 'watched'): Promise<string[]> {
  const events: string[] = []
  for await (const event of kv.watch({ prefix, cursor })) {
    if (event.type === 'bookmark') continue
    const key = Buffer.from(event.key).toString()
    events.push(event.type === 'put' ? `put ${key} ${Buffer.from(event.value)}` : `delete ${key}`)
    if (events.length === count) break
  }
  return events
}
