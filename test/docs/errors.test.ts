/** docs/errors.md has every code that the source can give to an error, and no other. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { expect } from 'chai'
import { listSources } from '../support/source-rules.js'

const root = fileURLToPath(new URL('../../..', import.meta.url))
const codePattern = /^(?:[A-Z]{4,}|[A-Z]+(?:_[A-Z]+)+)$/
/**
 * What looks like the code of an error and is none of ours: a file of LevelDB, a magic number, warnings, variables
 * of the environment, signals, errors of LevelDB or the system.
 */
const others = /^(?:CURRENT|QRTP|QUORATE_[A-Z_]+|LEVEL_LOCKED|ERR_REQUIRE_ESM|SIG[A-Z]+|E[A-Z]+)$/

/** The codes in a piece of source: its texts that look like one. */
function codesIn(text: string): string[] {
  return [...text.matchAll(/'([^'\n]*)'/g)]
    .map(([, literal]) => literal!)
    .filter((literal) => codePattern.test(literal) && !others.test(literal))
}

describe('docs/errors.md', () => {
  const sources = listSources(join(root, 'src')).filter((path) => !path.startsWith('testing/'))
  const used = new Set(sources.flatMap((path) => codesIn(readFileSync(join(root, 'src', path), 'utf8'))))
  const rows = readFileSync(join(root, 'docs/errors.md'), 'utf8').match(/^\| `\w+Error` \|[^|]*\|/gm) ?? []
  const listed = new Set(rows.flatMap((row) => [...row.matchAll(/`([A-Z_]+)`/g)].map(([, code]) => code!)))

  it('lists every code of the source', () => {
    expect(used.size).to.be.above(70)
    expect([...used].filter((code) => !listed.has(code))).to.deep.equal([])
  })

  it('lists none that is gone', () => {
    expect([...listed].filter((code) => !used.has(code))).to.deep.equal([])
  })

  it('would find a new one', () => {
    expect(codesIn(`throw new RefusedError('NEW_CODE', 'text'); if (code === 'ENOENT') return`)).to.deep.equal([
      'NEW_CODE',
    ])
  })
})
