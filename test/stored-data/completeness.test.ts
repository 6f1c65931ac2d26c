/** Tests that every release has its fixtures, and that none lacks a kind of data which an earlier release stored. */
import { existsSync, readFileSync } from 'node:fs'
import { expect } from 'chai'
import { fixturePath, releaseFixtures, richFixtures } from '../support/release-directories.js'
import { allReleases, releaseCommits } from '../support/released-build.js'

describe('the fixtures of the releases', () => {
  for (const release of allReleases)
    it(`exist for ${release}`, () => {
      const files = [...releaseFixtures, ...richFixtures].flatMap((name) => [`${name}.folder`, `${name}.json`])
      const missing = files.filter((file) => !existsSync(fixturePath(releaseCommits[release], file)))
      expect(missing, 'make them as docs/internals/fixtures.md describes').to.deep.equal([])
    })

  // The checks of a fixture are chosen by the parts of its content, so a missing part would go unnoticed.
  for (const name of richFixtures)
    it(`only gain parts from one release to the next: ${name}`, () => {
      let earlier = ['keys', 'listing', 'locks', 'outputs']
      for (const release of allReleases) {
        const content = JSON.parse(readFileSync(fixturePath(releaseCommits[release], `${name}.json`), 'utf8'))
        const parts = Object.entries(content as Record<string, object>).flatMap(([part, fields]) => [
          part,
          ...Object.keys(fields).map((field) => `${part}.${field}`),
        ])
        expect(parts, release).to.include.members(earlier)
        // Only 0.4.0 has undo logs.
        earlier = parts.filter((part) => part !== 'outputs.undoableId')
      }
      expect(earlier).to.include.members(['indexes', 'schemas', 'queues', 'jobs', 'plugins', 'restored.points'])
      expect(earlier).to.include.members(['groups', 'schedules', 'totals', 'timelines', 'savedAtMs'])
    })
})
