/** Compiles the scripts of pages against the package's types. */
import { mkdirSync, rmSync, writeFileSync } from 'node:fs'
import { dirname, join, relative } from 'node:path'
import ts from 'typescript'
import { createProgram } from '../../support/compiler.js'
import { type CodeBlock, isScript } from './code-blocks.js'
import { read, root } from './pages.js'
import { createReaderProject } from './reader-project.js'

/** The settings with which a reader compiles. */
export const compilerOptions: ts.CompilerOptions = {
  target: ts.ScriptTarget.ESNext,
  lib: ['lib.esnext.d.ts'],
  module: ts.ModuleKind.NodeNext,
  moduleResolution: ts.ModuleResolutionKind.NodeNext,
  types: ['node', 'mocha'],
  typeRoots: [join(root, 'node_modules/@types')],
  strict: true,
  skipLibCheck: true,
}

const options = { ...compilerOptions, allowJs: true, checkJs: true, allowImportingTsExtensions: true, noEmit: true }

/** Diagnostics that only a type annotation or assertion would remove, which JavaScript does not have. */
const needsAnnotation = /implicitly has|is possibly '|type '(?:unknown|\{\})'|^Spread types may only/i

/** Writes the modules to a reader's project, and returns the compiler's diagnostics. */
export function diagnostics(modules: ReadonlyMap<string, string>): string[] {
  const project = createReaderProject()
  try {
    const paths = [...modules].map(([name, text]) => {
      const path = join(project, name)
      mkdirSync(dirname(path), { recursive: true })
      writeFileSync(path, text)
      return path
    })
    const program = createProgram(paths, options)
    return ts.getPreEmitDiagnostics(program).flatMap(({ file, start, messageText }) => {
      const message = ts.flattenDiagnosticMessageText(messageText, ' ')
      if (file === undefined) return [message]
      if (/\.[cm]?js$/.test(file.fileName) && needsAnnotation.test(message)) return []
      return [
        `${relative(project, file.fileName)}:${file.getLineAndCharacterOfPosition(start ?? 0).line + 1}: ${message}`,
      ]
    })
  } finally {
    rmSync(project, { recursive: true, force: true })
  }
}

/** Returns the scripts of the pages and the declarations that they assume, by file name. */
export function modulesOf(pages: readonly (readonly [string, CodeBlock[]])[]): Map<string, string> {
  const modules = new Map([['globals.ts', "export {}\ndeclare global { const store: import('quorate').Node }\n"]])
  // Empty lines before the code make a diagnostic name the line of the page.
  for (const [page, blocks] of pages)
    for (const { file, line, language, code } of blocks.filter(isScript))
      modules.set(`${page}/${file ?? `${line}.m${language}`}`, '\n'.repeat(line) + code)
  modules.set('examples/websocket/README.md/transport.ts', read('examples/websocket/transport.ts'))
  // Only the environment `runners` installs these.
  modules.set('runners.d.ts', "declare module 'vitest'\ndeclare module '@jest/globals'\n")
  return modules
}
