/** Runs TypeDoc on the entry points, and returns the pages of docs/reference/api. api-theme.ts lays them out. */
import { mkdtempSync, readdirSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import {
  Application,
  Converter,
  type DeclarationReflection,
  Logger,
  LogLevel,
  ReflectionKind,
  type TypeDocOptions,
  UnknownType,
} from 'typedoc'
import { load, type PluginOptions } from 'typedoc-plugin-markdown'
import ts from 'typescript'
import { ApiLayout, pageNameOf } from './api-layout.js'
import { themeFor } from './api-theme.js'

/** Unions that public types use without exporting them. A reference to any other unexported type is a problem. */
const privateAliases = ['DatabaseName']

const options: TypeDocOptions & PluginOptions = {
  name: 'quorate',
  plugin: [load as never],
  theme: 'compact',
  router: 'module',
  readme: 'none',
  sort: ['source-order'],
  disableSources: true,
  excludeExternals: true,
  excludeInternal: true,
  excludePrivate: true,
  excludeProtected: true,
  useCodeBlocks: true,
  expandObjects: true,
  expandParameters: true,
}

/** `entryPoints` has the source file of each import name. TypeDoc's warnings are reported as problems. */
export async function apiPages(
  program: ts.Program,
  entryPoints: ReadonlyMap<string, string>,
  report: (problem: string) => void,
): Promise<Map<string, string>> {
  // TypeDoc can only write to a directory.
  const out = mkdtempSync(join(tmpdir(), 'quorate-api-'))
  try {
    const app = await Application.bootstrapWithPlugins({ ...options, out, logLevel: 'Warn' }, [])
    app.logger = new (class extends Logger {
      override log(message: string, level: LogLevel): void {
        if (level >= LogLevel.Warn) report(`TypeDoc: ${message}`)
      }
    })()
    const declarations = new Map<DeclarationReflection, ts.Declaration>()
    app.converter.on(Converter.EVENT_CREATE_DECLARATION, (context, reflection) => {
      const declaration = context.getSymbolFromReflection(reflection)?.declarations?.[0]
      if (declaration !== undefined) declarations.set(reflection, declaration)
    })
    const project = app.converter.convert(
      [...entryPoints].map(([name, file]) => ({
        displayName: pageNameOf(name),
        program,
        sourceFile: program.getSourceFile(file)!,
      })),
    )
    spellOutDerivedTypes(declarations, program.getTypeChecker())
    app.validate(project)
    app.renderer.defineTheme('compact', themeFor(new ApiLayout(project, entryPoints, declarations)))
    await app.generateOutputs(project)
    return new Map(readdirSync(out).map((name) => [name, readFileSync(join(out, name), 'utf8')]))
  } finally {
    rmSync(out, { recursive: true, force: true })
  }
}

/** Replaces a type such as `keyof typeof jobs`, which names a value that users cannot see, with what it stands for. */
function spellOutDerivedTypes(
  declarations: ReadonlyMap<DeclarationReflection, ts.Declaration>,
  checker: ts.TypeChecker,
): void {
  const flags = ts.TypeFormatFlags.InTypeAlias | ts.TypeFormatFlags.NoTruncation
  for (const [reflection, declaration] of declarations) {
    if (reflection.type === undefined || reflection.kindOf(ReflectionKind.Variable)) continue
    const isPrivateAlias = reflection.type.type === 'reference' && privateAliases.includes(reflection.type.name)
    if (isPrivateAlias || /\btypeof\b/.test(`${reflection.type}`))
      reflection.type = new UnknownType(checker.typeToString(checker.getTypeAtLocation(declaration), undefined, flags))
  }
}
