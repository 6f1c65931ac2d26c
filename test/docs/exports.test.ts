/**
 * Checks that a guide or an example uses every value that an entry point exports, so that the package promises nothing
 * that it does not explain. Types are exempt, and nothing else is.
 */
import { globSync } from 'node:fs'
import { posix } from 'node:path'
import { expect } from 'chai'
import ts from 'typescript'
import { codeBlocksOf, isScript } from './support/code-blocks.js'
import { guides, read, root, withoutBlocks } from './support/pages.js'

/** Returns the values that a script imports from the package. */
function importsOf(code: string): string[] {
  const { statements } = ts.createSourceFile('script.ts', code, ts.ScriptTarget.Latest)
  return statements.filter(ts.isImportDeclaration).flatMap(({ moduleSpecifier, importClause }) => {
    if (!/^quorate(?:\/|$)/.test((moduleSpecifier as ts.StringLiteral).text)) return []
    if (importClause?.phaseModifier === ts.SyntaxKind.TypeKeyword) return []
    const bindings = importClause?.namedBindings
    if (bindings === undefined || !ts.isNamedImports(bindings)) return []
    return bindings.elements.filter((each) => !each.isTypeOnly).map((each) => (each.propertyName ?? each.name).text)
  })
}

/**
 * Returns the names that a page uses. A code span counts only for a name of several words that is no property, because
 * `open` or `Queue` there may mean anything.
 */
function namesIn(page: string): string[] {
  const scripts = codeBlocksOf(page).filter(isScript)
  const spans = withoutBlocks(page).match(/`[^`]+`/g) ?? []
  return [
    ...scripts.flatMap(({ code }) => importsOf(code)),
    ...spans.flatMap((span) => span.match(/(?<![\w.])\w*[a-z][A-Z]\w*/g) ?? []),
  ]
}

describe('an exported value', () => {
  it('is used by a guide or an example', async () => {
    const examples = globSync('examples/**/*.{ts,js,mjs}', { cwd: root, exclude: ['**/node_modules'] })
    const used = new Set([
      ...['README.md', ...guides].map(read).flatMap(namesIn),
      ...examples.map(read).flatMap(importsOf),
    ])
    const paths = Object.keys(JSON.parse(read('package.json')).exports).filter((path) => !path.endsWith('.json'))
    const unused: string[] = []
    for (const entry of paths.map((path) => posix.join('quorate', path))) {
      const names = Object.keys(await import(entry))
      expect(names, entry).to.not.be.empty
      unused.push(...names.filter((name) => !used.has(name)).map((name) => `${entry}: ${name}`))
    }
    expect(unused, 'show each of these in a guide, or stop exporting it').to.deep.equal([])
  })

  it('is not used by prose, a comment, a property, a type or another package', () => {
    const page = [
      'You open a History with inProse, `open`, `Queue`, `store.aProperty()` or `new InSpan(options)`.',
      '```ts',
      "import { imported, renamed as other, type OneType } from 'quorate/queue'",
      "import type { OtherType } from 'quorate'",
      "import { foreign } from 'quorate-like'",
      "// import { inComment } from 'quorate'",
      'const ownVariable = `inString`',
      '```',
    ]
    expect(namesIn(page.join('\n'))).to.deep.equal(['imported', 'renamed', 'InSpan'])
  })
})
