/** Unpacks the rich fixtures (docs/internals/fixtures.md), and compares stores with what their release has recorded. */
import { readFileSync } from 'node:fs'
import { expect } from 'chai'
import { hourMs, type Listing, listingOf } from '../../scripts/fixtures/declarations.js'
import type { RichContent } from '../../scripts/fixtures/read-back.js'
import type { KV, LocalStore, Node } from '../../src/index.js'
import { unpackDirectory } from '../support/directory-archive.js'
import { type clockOf, fixturePath, richFixtures } from '../support/release-directories.js'
import { allReleases, type Release, releaseCommits } from '../support/released-build.js'

export interface RichFixture {
  readonly release: Release
  readonly name: (typeof richFixtures)[number]
  readonly content: RichContent
  unpack(directory: string): Promise<void>
}

/** A fixture that is open while its tests run. Its own members are set before the first one. */
export interface OpenFixture extends RichFixture {
  store: Node | LocalStore
  directory: string
  clock: ReturnType<typeof clockOf>
}

export function allRichFixtures(): RichFixture[] {
  return allReleases.flatMap((release) =>
    richFixtures.map((name) => {
      const read = (ending: string) => readFileSync(fixturePath(releaseCommits[release], name + ending))
      const unpack = (directory: string) => unpackDirectory(read('.folder'), directory)
      return { release, name, content: JSON.parse(read('.json').toString()), unpack }
    }),
  )
}

/** Checks every key's value, version, revision and TTL. */
export async function checkListing(
  kv: KV,
  expected: Listing,
  { hasRevisions = true, ignored = /^$/ } = {},
): Promise<void> {
  const { entries, ttlsMs } = await listingOf(kv)
  const linesOf = (all: Listing['entries']) =>
    Object.entries(all)
      .filter(([key]) => !ignored.test(key))
      .map(([key, entry]) => `${key}: ${hasRevisions ? entry : entry.replace(/ \d+ /, ' ')}`)
  expect(linesOf(entries)).to.deep.equal(linesOf(expected.entries))
  expect(Object.keys(ttlsMs)).to.deep.equal(Object.keys(expected.ttlsMs))
  for (const [key, ttlMs] of Object.entries(ttlsMs)) expect(ttlMs, key).to.be.closeTo(expected.ttlsMs[key]!, hourMs / 6)
}
