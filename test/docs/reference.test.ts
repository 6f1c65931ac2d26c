/** Checks that docs/reference is what `npm run docs` would write from the current sources. */
import { readdirSync, readFileSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { expect } from 'chai'
import { generateReference, type Reference, referenceDirectory } from '../../scripts/reference/generate.js'

/** The text of each file in docs/reference, by its path there. */
function committedPages(): Map<string, string> {
  const names = readdirSync(referenceDirectory, { recursive: true, encoding: 'utf8' })
  const files = names.filter((name) => statSync(join(referenceDirectory, name)).isFile())
  return new Map(
    files.map((name) => [name.replaceAll('\\', '/'), readFileSync(join(referenceDirectory, name), 'utf8')]),
  )
}

function differences(actual: Reference['pages'], expected: Reference['pages']): string[] {
  return [...new Set([...actual.keys(), ...expected.keys()])].flatMap((name) => {
    if (!actual.has(name)) return `${name} is missing`
    if (!expected.has(name)) return `${name} is superfluous`
    return actual.get(name) === expected.get(name) ? [] : `${name} is stale`
  })
}

describe('the generated reference', () => {
  let reference: Reference

  before(async function () {
    // The compiler needs seconds of processor time, which can take minutes on an overloaded machine.
    this.timeout(600_000)
    reference = await generateReference()
  })

  it('has a description of every option, and no warning of TypeDoc', () => {
    expect(reference.problems).to.deep.equal([])
  })

  it('has a description of every property', () => {
    const undescribed = [...reference.pages].flatMap(([name, text]) =>
      [...text.matchAll(/^\| `([^`]+)` \|.*\| +\|$/gm)].map(([, property]) => `${name}: ${property}`),
    )
    expect(undescribed).to.deep.equal([])
  })

  it('is up to date', () => {
    const found = differences(committedPages(), reference.pages)
    expect(found, `Run \`npm run docs\` and commit docs/reference: ${found.join(', ')}`).to.deep.equal([])
    const pages = (texts: Record<string, string>) => new Map(Object.entries(texts))
    expect(differences(pages({ a: '1', b: '1', c: '1' }), pages({ a: '1', b: '2', d: '1' }))).to.deep.equal([
      'b is stale',
      'c is superfluous',
      'd is missing',
    ])
  })
})
