/** Checks that docs/errors.md lists exactly the error codes that occur in the source. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { expect } from 'chai'
import { listSources } from '../support/source-rules.js'

const root = fileURLToPath(new URL('../../..', import.meta.url))
const codePattern = /^(?:[A-Z]{4,}|[A-Z]+(?:_[A-Z]+)+)$/
/**
 * Strings that look like quorate's error codes but are not: LevelDB's file names, a magic number, warnings, environment
 * variables, signals, and the error codes of LevelDB, Node.js and the operating system.
 */
const others =
  /^(?:CURRENT|LOCK|MANIFEST|QRTP|QUORATE_[A-Z_]+|LEVEL_LOCKED|MODULE_NOT_FOUND|ERR_[A-Z_]+|SIG[A-Z]+|E[A-Z]+)$/

/** Returns the string literals in a source text that look like error codes. */
function codesIn(text: string): string[] {
  return [...text.matchAll(/'([^'\n]*)'/g)]
    .map(([, literal]) => literal!)
    .filter((literal) => codePattern.test(literal) && !others.test(literal))
}

describe('docs/errors.md', () => {
  // The codes in tls-problems.ts are OpenSSL's, and those in parquet*.ts are the type names of that format.
  const sources = listSources(join(root, 'src')).filter(
    (path) => !/^testing\/|\/(?:tls-problems|parquet[\w-]*)\.ts$/.test(path),
  )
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
