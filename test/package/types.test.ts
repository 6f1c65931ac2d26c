/** Tests the package's type declarations: users must be able to import every type that the API exposes. */
import { readFileSync } from 'node:fs'
import { fileURLToPath } from 'node:url'
import { expect } from 'chai'
import ts from 'typescript'
import { createProgram } from '../support/compiler.js'

const root = fileURLToPath(new URL('../../..', import.meta.url))
const declarations = `${root}dist/bundle/`
const manifest = JSON.parse(readFileSync(`${root}package.json`, 'utf8')) as {
  exports: Record<string, { default: string }>
}
const entries = Object.entries(manifest.exports)
  .filter(([name]) => name !== './package.json')
  .map(([name, { default: path }]) => ({ name, path: root + path.replace(/^\.\//, '').replace(/\.js$/, '.d.ts') }))

/** A transport's entry point has no export list, and a store in memory is a `Quorate` that runs jobs. */
const sharedBy = (name: string) =>
  name.startsWith('./transport/') ? ['.'] : name === './testing' ? ['.', './mapreduce'] : []

/** These types are private to the files that declare them. `Facade` is a base class, whose public name is `Quorate`. */
const unexported = ['DatabaseName', 'Facade']

/** Returns the names of the types that a module's exports mention, but that neither it nor `shared` exports. */
function missingTypes(program: ts.Program, path: string, shared: readonly string[]): string[] {
  const checker = program.getTypeChecker()
  const resolve = (symbol: ts.Symbol): ts.Symbol =>
    symbol.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(symbol) : symbol
  const exportsOf = (module: string): ts.Symbol[] =>
    checker.getExportsOfModule(checker.getSymbolAtLocation(program.getSourceFile(module)!)!).map(resolve)
  const own = exportsOf(path)
  const named = new Set([...own, ...shared.flatMap(exportsOf)])
  const missing = new Set<string>()
  const visit = (node: ts.Node): void => {
    if (ts.getJSDocTags(node).some(({ tagName }) => tagName.text === 'internal')) return
    if (ts.canHaveModifiers(node) && node.modifiers?.some(({ kind }) => kind === ts.SyntaxKind.PrivateKeyword)) return
    // A class declares the members of the interfaces that it implements.
    if (ts.isHeritageClause(node) && node.token === ts.SyntaxKind.ImplementsKeyword) return
    const isBase = ts.isExpressionWithTypeArguments(node)
    const name = isBase ? node.expression : ts.isTypeReferenceNode(node) ? node.typeName : undefined
    const mentioned = name && checker.getSymbolAtLocation(name)
    const symbol = mentioned && resolve(mentioned)
    const ours = (symbol?.declarations ?? []).filter(
      (declaration) =>
        !ts.isTypeParameterDeclaration(declaration) && declaration.getSourceFile().fileName.startsWith(declarations),
    )
    if (symbol !== undefined && ours.length > 0 && !named.has(symbol)) {
      // Users see a base type only through its members.
      if (isBase) ours.forEach(visit)
      else missing.add(symbol.name)
    }
    ts.forEachChild(node, visit)
  }
  for (const symbol of own) for (const declaration of symbol.declarations ?? []) visit(declaration)
  return [...missing].filter((name) => !unexported.includes(name)).sort()
}

describe('the types of the package', () => {
  // Only the package's own declarations are read, so the program needs no others.
  const program = ts.createProgram(
    entries.map(({ path }) => path),
    { module: ts.ModuleKind.NodeNext, noLib: true, types: [] },
  )
  for (const { name, path } of entries) {
    it(`can be imported by name from ${name}`, () => {
      const shared = entries.filter((entry) => sharedBy(name).includes(entry.name)).map((entry) => entry.path)
      expect(missingTypes(program, path, shared)).to.deep.equal([])
    })
  }
})

describe('the jobs that a program registers', () => {
  const job = `
    import { defineJob } from 'quorate/mapreduce'
    export default defineJob<string, number, number, { readonly year: number }>({
      name: 'sales', map: () => {}, reduce: () => 1
    })`
  const registered = `
    declare module 'quorate/mapreduce' {
      interface RegisteredJobs { sales: typeof import('./sales.js') }
    }`
  const calls = [
    `{ ...io, job: 'sales', params: { year: 2026 } }`,
    `{ ...io, job: 'word-count' }`,
    `{ ...io, job: 'sale', params: { year: 2026 } }`,
    `{ ...io, job: 'sales', params: { year: '2026' } }`,
    `{ ...io, job: 'sales' }`,
  ]

  /** Returns the calls that the compiler rejects in a program with these job declarations, which may be empty. */
  function rejectedCalls(declared: string): string[] {
    const program = `
      import { fromItems, type Node, toArray } from 'quorate'
      ${declared}
      declare const node: Node
      const io = { input: fromItems([]), output: toArray<string, number>() }
      export const results = [
        ${calls.map((call) => `node.mapReduce(${call}).result().then(({ output }) => output.pairs[0]![1].toFixed()),`).join('\n')}
      ]`
    const files = new Map([
      [`${root}sales.ts`, job],
      [`${root}program.ts`, program],
    ])
    const options = {
      module: ts.ModuleKind.NodeNext,
      target: ts.ScriptTarget.ES2023,
      lib: ['lib.es2023.d.ts'],
      types: ['node'],
      strict: true,
      skipLibCheck: true,
      noEmit: true,
    }
    const found = ts.getPreEmitDiagnostics(createProgram([...files.keys()], options, files))
    const lines = found.map(({ file, start = 0, messageText }) => {
      const line = file?.text.slice(0, start).split('\n').length ?? 0
      const text = file?.text.split('\n')[line - 1] ?? ''
      return calls.find((call) => text.includes(call)) ?? ts.flattenDiagnosticMessageText(messageText, '\n')
    })
    return [...new Set(lines)]
  }

  it('have their names and parameters checked', () => {
    expect(rejectedCalls(registered)).to.deep.equal(calls.slice(2))
  })

  it('may have any name and parameters if the program declares no job types', () => {
    expect(rejectedCalls('')).to.deep.equal([])
  })
})
