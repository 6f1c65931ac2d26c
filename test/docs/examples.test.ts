/**
 * Checks that every example under docs/ compiles against the package's own types. The examples in the README are run by
 * test/package.
 */
import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { expect } from 'chai'
import ts from 'typescript'

const root = fileURLToPath(new URL('../../..', import.meta.url))
const pages = readdirSync(join(root, 'docs'), { recursive: true, encoding: 'utf8' })
  .filter((name) => name.endsWith('.md'))
  .map((name) => `docs/${name.replaceAll('\\', '/')}`)

/** Declarations of the names that examples use without importing them. */
const globals = `
import type * as quorate from 'quorate'
declare global {
  const node: quorate.Node
  type Address = quorate.Address
  type Identity = quorate.Identity
  const UdpTransport: new (listen: Address) => quorate.Transport
  const address: string
  function writeReport(options?: { signal: AbortSignal }): Promise<void>
  function readAll(): Promise<void>
  function download(): Promise<void>
  function schedule(options: { signal: AbortSignal }): Promise<void>
}
`

const options: ts.CompilerOptions = {
  target: ts.ScriptTarget.ES2023,
  lib: ['lib.es2023.d.ts', 'lib.esnext.disposable.d.ts'],
  module: ts.ModuleKind.NodeNext,
  moduleResolution: ts.ModuleResolutionKind.NodeNext,
  types: ['node', 'mocha'],
  strict: true,
  skipLibCheck: true,
  noEmit: true,
}

/** Returns the compiler's diagnostics for these modules, which exist only in memory. */
function diagnostics(modules: ReadonlyMap<string, string>): string[] {
  const files = new Map([...modules].map(([name, text]) => [join(root, name), text]))
  const host = ts.createCompilerHost(options)
  const { fileExists, getSourceFile } = host
  host.fileExists = (path) => files.has(path) || fileExists(path)
  host.getSourceFile = (path, language, ...rest) => {
    const text = files.get(path)
    return text === undefined ? getSourceFile(path, language, ...rest) : ts.createSourceFile(path, text, language)
  }
  const program = ts.createProgram([...files.keys()], options, host)
  return ts.getPreEmitDiagnostics(program).map(({ file, start, messageText }) => {
    const line = file === undefined ? 0 : file.getLineAndCharacterOfPosition(start ?? 0).line + 1
    return `${file?.fileName.slice(root.length)}:${line}: ${ts.flattenDiagnosticMessageText(messageText, ' ')}`
  })
}

describe('the examples of the documentation', () => {
  it('compile', () => {
    const modules = new Map([
      ['globals.ts', globals],
      // The job module that the examples import.
      ['docs/sales.ts', "declare const job: import('quorate').Job<string, number>\nexport default job\n"],
    ])
    for (const page of pages) {
      const text = readFileSync(join(root, page), 'utf8')
      // Lines before the example are kept empty, so that a diagnostic names the line of the page.
      for (const { 1: code, index } of text.matchAll(/^```(?:ts|js)\n([\s\S]*?)^```/gm)) {
        const line = text.slice(0, index).split('\n').length
        modules.set(`${page}.${line}.ts`, `${'\n'.repeat(line)}${code}\nexport {}\n`)
      }
    }
    expect(modules.size).to.be.above(5)
    modules.set('wrong.ts', "import { openNode } from 'quorate'\nawait openNode({ idd: 'a' })\n")
    const found = diagnostics(modules)
    expect(found.filter((diagnostic) => !diagnostic.startsWith('wrong.ts:2: '))).to.deep.equal([])
    expect(found).to.have.length(1)
  })
})
