/**
 * Compares the exports of two versions of a package, and decides in which direction each is compared.
 *
 * Invariants:
 * 1. A program receives every exported value. The direction of all other types follows from where they occur in those.
 * 2. An exported type that occurs in no value is compared in both directions.
 */
import { join, resolve, sep } from 'node:path'
import ts from 'typescript'
import { compilerOptions } from '../../docs/support/reader-project.js'
import { withoutAddedTypeParameters } from './added-type-parameters.js'
import { type Break, inMember, TypeComparison } from './type-comparison.js'

export interface Package {
  /** Contains all declaration files of the package. */
  readonly directory: string
  /** The `.js` path of each entry point within the directory, by the name that programs import. */
  readonly entryPoints: ReadonlyMap<string, string>
}

const options = { ...compilerOptions, types: ['node'], exactOptionalPropertyTypes: true }
const probePath = resolve('probe.mts')
const parsedFiles = new Map<string, ts.SourceFile | undefined>()

/** Compiles a module that exists only in memory. `rewritten` replaces the text of other files. */
function compile(lines: readonly string[], rewritten = new Map<string, string>()) {
  const host = ts.createCompilerHost(options)
  const parse = host.getSourceFile
  host.getSourceFile = (path, version) => {
    const text = resolve(path) === probePath ? lines.join('\n') : rewritten.get(path)
    if (text !== undefined) return ts.createSourceFile(path, text, version)
    if (!parsedFiles.has(path)) parsedFiles.set(path, parse(path, version))
    return parsedFiles.get(path)
  }
  const program = ts.createProgram([probePath], options, host)
  const checker = program.getTypeChecker()
  const { statements } = program.getSourceFile(probePath)!
  const modules = statements.filter(ts.isImportDeclaration).map(({ moduleSpecifier, importClause }) => {
    const module = checker.getSymbolAtLocation(moduleSpecifier)
    if (module === undefined) throw new Error(`${moduleSpecifier.getText()} has no declarations. Run npm run build.`)
    const types = new Map<string, ts.Symbol>()
    for (const exported of checker.getExportsOfModule(module)) {
      const symbol = exported.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(exported) : exported
      if (symbol.flags & ts.SymbolFlags.Type) types.set(exported.name, symbol)
    }
    const namespace = checker.getTypeAtLocation((importClause!.namedBindings as ts.NamespaceImport).name)
    // The lookup by name does not find a class that is exported only as a type.
    const values = namespace.getProperties().filter(({ name }) => namespace.getProperty(name) !== undefined)
    return { types, values: new Map(values.map((value) => [value.name, value])) }
  })
  return { checker, modules, files: program.getSourceFiles(), aliases: statements.filter(ts.isTypeAliasDeclaration) }
}

const contains = ({ directory }: Package, node: ts.Node): boolean =>
  resolve(node.getSourceFile().fileName).startsWith(directory + sep)

const typeParametersOf = (symbol: ts.Symbol) =>
  (symbol.declarations as ts.InterfaceDeclaration[]).find((each) => each.typeParameters)?.typeParameters ?? []

/** The lists of type arguments that a program can write for a type, such as `<T0>` and `<T0,T1>`. */
function argumentLists(symbol: ts.Symbol): string[] {
  const parameters = typeParametersOf(symbol)
  const lists = [
    '',
    ...parameters.map((_, last) => `<${parameters.slice(0, last + 1).map((_, index) => `T${index}`)}>`),
  ]
  return lists.slice(parameters.filter((parameter) => parameter.default === undefined).length)
}

/**
 * Returns the changes that break a program of the old package, each as `member: problem`. `isHandle` recognizes the
 * interfaces that programs pass back to the package but never implement.
 */
export function comparePackages(old: Package, current: Package, isHandle: (name: string) => boolean): string[] {
  const breaks: Break[] = []
  const entryPoints = [...old.entryPoints.keys()].filter((name) => current.entryPoints.has(name))
  for (const member of old.entryPoints.keys())
    if (!entryPoints.includes(member)) breaks.push({ member, problem: 'was removed' })

  const imports = entryPoints.flatMap((name, index) =>
    Object.entries({ old, current }).map(
      ([side, { directory, entryPoints }]) =>
        `import * as ${side}${index} from ${JSON.stringify(join(directory, entryPoints.get(name)!))}`,
    ),
  )
  // The compiler's API cannot instantiate a generic type, so a second compilation spells out each use of it.
  const { modules: listed, files } = compile(imports)
  const uses = entryPoints.flatMap((_, index) =>
    [...listed[2 * index]!.types].flatMap(([name, symbol]) => {
      const counterpart = listed[2 * index + 1]!.types.get(name)
      const lists = argumentLists(symbol).filter((list) => counterpart && argumentLists(counterpart).includes(list))
      return lists.map((list) => ({
        name,
        text: `${list} = [old${index}.${name}${list}, current${index}.${name}${list}]`,
      }))
    }),
  )
  const rewrite = withoutAddedTypeParameters(files.filter((file) => contains(old, file)))
  const rewritten = new Map(
    files.filter((file) => contains(current, file)).map((file) => [file.fileName, rewrite(file)]),
  )
  const { checker, modules, aliases } = compile(
    [...imports, ...uses.map(({ text }, index) => `type Use${index}${text}`)],
    rewritten,
  )
  const isOwn = (node: ts.Node) => contains(old, node) || contains(current, node)
  const comparison = new TypeComparison(checker, isOwn, isHandle)

  for (const [index, entryPoint] of entryPoints.entries())
    for (const kind of ['values', 'types'] as const)
      for (const [name, before] of modules[2 * index]![kind]) {
        const after = modules[2 * index + 1]![kind].get(name)
        const parameters = (symbol: ts.Symbol) =>
          typeParametersOf(symbol).map((node) => checker.getTypeAtLocation(node))
        const found =
          after === undefined
            ? [{ problem: `is no longer exported from ${entryPoint}` }]
            : kind === 'types'
              ? comparison.typeParameters(parameters(before), parameters(after))
              : comparison.compare(checker.getTypeOfSymbol(before), checker.getTypeOfSymbol(after), 'received')
        breaks.push(...inMember(name, found))
      }

  const directionsOf = comparison.directionsSoFar()
  for (const [index, { type }] of aliases.entries()) {
    const [before, after] = (type as ts.TupleTypeNode).elements.map((node) => checker.getTypeFromTypeNode(node))
    for (const direction of directionsOf(before!))
      breaks.push(...inMember(uses[index]!.name, comparison.compare(before!, after!, direction)))
  }
  return [...new Set(breaks.map(({ member, problem }) => `${member}: ${problem}`))].sort()
}
