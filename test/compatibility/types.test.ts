/** Compares the public types of every entry point with those of each release. */
import { expect } from 'chai'
import { read } from '../docs/support/pages.js'
import { allReleases, type Release } from '../support/released-build.js'
import { handles, typeExceptions } from './exceptions.js'
import { comparePackages } from './support/compare-packages.js'
import { currentPackage, releasedPackage } from './support/declarations.js'

describe('the public types', () => {
  const breaksOf = new Map<Release, string[]>()
  const suppliedTypes = new Set<string>()
  const isHandle = (name: string): boolean => {
    suppliedTypes.add(name)
    return handles.includes(name)
  }

  for (const [index, release] of allReleases.entries()) {
    before(async function () {
      breaksOf.set(release, comparePackages(await releasedPackage(this, release), currentPackage(), isHandle))
    })

    it(`serve the programs of ${release}`, () => {
      const allowed = typeExceptions.flatMap(({ until, breaks }) => (allReleases.indexOf(until) >= index ? breaks : []))
      const found = breaksOf.get(release)!.filter((line) => !allowed.some((start) => line.startsWith(start)))
      if (found.length > 0) expect.fail(`${found.join('\n')}\nSee docs/internals/compatibility.md.`)
    })
  }

  it('need each of their exceptions', () => {
    const unused = typeExceptions.flatMap(({ until, breaks }) =>
      breaks.filter((start) => !breaksOf.get(until)!.some((line) => line.startsWith(start))),
    )
    expect([...unused, ...handles.filter((name) => !suppliedTypes.has(name))]).to.deep.equal([])
  })

  it('are compared with every release of the changelog', () => {
    // The first section may describe the next release, which cannot know its own commit.
    const [, ...released] = read('CHANGELOG.md').match(/(?<=^## )\S+/gm)!
    expect(allReleases).to.include.members(released)
  })
})
