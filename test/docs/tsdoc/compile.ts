/**
 * Compiles examples in one program, against the declarations that the package publishes.
 *
 * Invariant: an example keeps its line numbers, so a diagnostic names the line of the source file.
 */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import ts from 'typescript'
import { createProgram } from '../../support/compiler.js'
import { compilerOptions } from '../support/compile-pages.js'
import { read, root } from '../support/pages.js'
import { type Variable, variableNames } from './ambient.js'
import type { Example } from './extract.js'

export interface ExampleModule extends Example {
  readonly javaScript: string
  /** The ambient variables that the example uses. */
  readonly variables: readonly Variable[]
}

export interface Compilation {
  readonly modules: readonly ExampleModule[]
  /** The compiler's diagnostics, each as `file:line: message`. */
  readonly problems: readonly string[]
}

/** Maps each function and class of the package to the first entry point that exports it. */
async function entryPointsByExport(): Promise<Map<string, string>> {
  const { exports } = JSON.parse(read('package.json')) as { exports: Record<string, { default: string }> }
  const entryPoints = new Map<string, string>()
  for (const [subpath, { default: file }] of Object.entries(exports).filter(([path]) => path !== './package.json'))
    for (const name of Object.keys(await import(pathToFileURL(join(root, file)).href)))
      if (!entryPoints.has(name)) entryPoints.set(name, `quorate${subpath.slice(1)}`)
  return entryPoints
}

function withImports({ line, code }: Example, entryPoints: ReadonlyMap<string, string>): string {
  const ownImports = new Set(code.match(/^import .* from/gm)?.flatMap((statement) => statement.split(/\W+/)))
  const imports = [...new Set(code.split(/\W+/))]
    .filter((name) => entryPoints.has(name) && !ownImports.has(name))
    .map((name) => `import { ${name} } from '${entryPoints.get(name)}';`)
  return `import 'quorate';${imports.join('')}${'\n'.repeat(line)}${code}`
}

/** Returns the names of the variables of the file `globals` that a module refers to. */
function variablesOf(module: ts.SourceFile, checker: ts.TypeChecker, globals: ts.SourceFile): Variable[] {
  const names = new Set<Variable>()
  const visit = (node: ts.Node): void => {
    if (ts.isIdentifier(node) && variableNames.includes(node.text as Variable)) {
      const symbol = checker.getShorthandAssignmentValueSymbol(node.parent) ?? checker.getSymbolAtLocation(node)
      if (symbol?.valueDeclaration?.getSourceFile() === globals) names.add(node.text as Variable)
    }
    ts.forEachChild(node, visit)
  }
  visit(module)
  return [...names]
}

/** Writes the examples to a reader's project, and compiles them. */
export async function compile(project: string, examples: readonly Example[]): Promise<Compilation> {
  const save = (name: string, text: string): string => {
    writeFileSync(join(project, name), text)
    return join(project, name)
  }
  const ambient = JSON.stringify(fileURLToPath(new URL('./ambient.js', import.meta.url)))
  const declarations = variableNames.map((name) => `const ${name}: import(${ambient}).Variables['${name}']`)
  const globals = save('globals.ts', `export {}\ndeclare global {\n${declarations.join('\n')}\n}\n`)
  const entryPoints = await entryPointsByExport()
  // An example whose first line is a comment with a file name can be imported by the others.
  const paths = examples.map((example, index) =>
    save(/^\/\/ ([\w-]+\.ts)\n/.exec(example.code)?.[1] ?? `${index}.ts`, withImports(example, entryPoints)),
  )

  const program = createProgram([globals, ...paths], compilerOptions)
  const problems: string[] = []
  const check = (path: string, file: string): ts.SourceFile => {
    const source = program.getSourceFile(path)!
    const diagnostics = [...program.getSyntacticDiagnostics(source), ...program.getSemanticDiagnostics(source)]
    for (const { start, messageText } of diagnostics) {
      const { line } = source.getLineAndCharacterOfPosition(start ?? 0)
      problems.push(`${file}:${line + 1}: ${ts.flattenDiagnosticMessageText(messageText, ' ')}`)
    }
    return source
  }
  // An error in this file would silently give the variables the type `any`.
  const globalsSource = check(globals, 'globals.ts')
  const modules = examples.map((example, index) => {
    const source = check(paths[index]!, example.file)
    let javaScript = ''
    program.emit(source, (_name, text) => {
      javaScript = text
    })
    return { ...example, javaScript, variables: variablesOf(source, program.getTypeChecker(), globalsSource) }
  })
  return { modules, problems }
}
