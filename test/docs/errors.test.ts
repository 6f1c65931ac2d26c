/** Checks that the manual lists exactly the error codes that occur in the source, each with its class. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { expect } from 'chai'
import ts from 'typescript'
import { listSources } from '../support/source-rules.js'
import { errorRows } from './support/error-tables.js'

const root = fileURLToPath(new URL('../../..', import.meta.url))
const codePattern = /^(?:[A-Z]{4,}|[A-Z]+(?:_[A-Z]+)+)$/
/**
 * Strings that look like quorate's error codes but are not: LevelDB's file names, a magic number, warnings, environment
 * variables, HTTP methods, signals, and the error codes of LevelDB, Node.js and the operating system.
 */
const others =
  /^(?:CURRENT|LOCK|MANIFEST|QRTP|(?:QUORATE|AWS)_[A-Z_]+|HEAD|POST|DELETE|CONNECT|WHEN_REQUIRED|LEVEL_LOCKED|MODULE_NOT_FOUND|ERR_[A-Z_]+|SIG[A-Z]+|E[A-Z]+)$/

/** Returns the string literals in a source text that look like error codes. */
function codesIn(text: string): string[] {
  return [...text.matchAll(/'([^'\n]*)'/g)]
    .map(([, literal]) => literal!)
    .filter((literal) => codePattern.test(literal) && !others.test(literal))
}

/**
 * Returns "Class CODE" for each error that a source text creates with a literal code, either with `new` or in the
 * constructor of its class. It misses a code that is passed through a variable or a helper function.
 */
function errorsIn(text: string): string[] {
  if (codesIn(text).length === 0) return []
  const found: string[] = []
  const visit = (node: ts.Node, errorClass: string | undefined): void => {
    if (ts.isStringLiteral(node) && errorClass?.endsWith('Error') && codesIn(`'${node.text}'`).length > 0)
      found.push(`${errorClass} ${node.text}`)
    if (ts.isNewExpression(node)) errorClass = node.expression.getText()
    else if (ts.isConstructorDeclaration(node)) errorClass = node.parent.name?.text
    // A comparison reads the code of another error.
    else if (ts.isBinaryExpression(node) && node.operatorToken.getText() === '===') return
    ts.forEachChild(node, (child) => visit(child, errorClass))
  }
  visit(ts.createSourceFile('source.ts', text, ts.ScriptTarget.Latest, true), undefined)
  return found
}

/** Errors that the source creates but that callers never see, with the class that replaces each. */
const replacedClasses: Readonly<Record<string, string>> = {
  // Internal subclasses are documented under their public base class.
  'CorruptFileError CORRUPTION': 'CorruptionError',
  'InvariantError INVARIANT_VIOLATED': 'QuorateError',
  // Opening a directory wraps the reason for which the node cannot rejoin.
  'QuorateError CORRUPTION': 'CorruptionError',
  // These fail a task or Spark's driver, and thereby the job.
  'QuorateError NO_WORKERS': 'JobFailedError',
  'QuorateError OUTPUT_FAILED': 'JobFailedError',
  'QuorateError SPARK_FAILED': 'JobFailedError',
  // The commands map and reduce print only the code.
  'InvalidArgumentError TASK_FAILED': 'JobFailedError',
}

const codeOf = (error: string): string => error.split(' ')[1]!

describe('the list of errors in the manual', () => {
  // The codes in tls-problems.ts are OpenSSL's, and those in parquet*.ts are the type names of that format.
  // error-codes.ts repeats the list, so it would hide a code that is no longer used.
  const sources = listSources(join(root, 'src')).filter(
    (path) => !/^testing\/|\/(?:error-codes|tls-problems|parquet[\w-]*)\.ts$/.test(path),
  )
  const texts = sources.map((path) => readFileSync(join(root, 'src', path), 'utf8'))
  const logCodes = codesIn(texts[sources.indexOf('base/notice-fields.ts')]!)
  const used = new Set(texts.flatMap(codesIn).filter((code) => !logCodes.includes(code)))
  const listedErrors = errorRows().flatMap((row) =>
    [...row.matchAll(/`([A-Z_]+)`/g)].map(([, code]) => `${row.split('`')[1]} ${code}`),
  )
  const listed = new Set(listedErrors.map(codeOf))

  it('lists every code of the source', () => {
    expect(used.size).to.be.above(70)
    expect([...used].filter((code) => !listed.has(code))).to.deep.equal([])
  })

  it('lists no code that the source has dropped', () => {
    expect([...listed].filter((code) => !used.has(code))).to.deep.equal([])
  })

  it('gives each code the classes with which the source creates it', () => {
    // Whatever a task throws reaches the caller as a TaskError.
    const attemptCodes = listedErrors.filter((error) => error.startsWith('TaskError ')).map(codeOf)
    const created = texts
      .flatMap(errorsIn)
      .map((error) => (attemptCodes.includes(codeOf(error)) ? `TaskError ${codeOf(error)}` : error))
      .map((error) => (error in replacedClasses ? `${replacedClasses[error]} ${codeOf(error)}` : error))
    // Views throw this one too, outside any task.
    created.push('InvalidArgumentError INVALID_VALUE')
    const createdCodes = new Set(created.map(codeOf))
    expect(createdCodes.size).to.be.above(70)
    const documented = listedErrors.filter((error) => createdCodes.has(codeOf(error)))
    expect([...new Set(documented)].sort()).to.deep.equal([...new Set(created)].sort())
  })

  it('is checked by a scan that detects a new code', () => {
    expect(codesIn(`throw new RefusedError('NEW_CODE', 'text'); if (code === 'ENOENT') return`)).to.deep.equal([
      'NEW_CODE',
    ])
  })
})
