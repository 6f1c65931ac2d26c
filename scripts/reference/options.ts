/**
 * Writes docs/reference/options.md. The option table says which options a call has, option-types.ts says which type
 * declares them, and the TSDoc of that type describes them.
 *
 * Invariants:
 * 1. Every option of the table is on the page with a description, or a problem is reported.
 * 2. A declaration is described once. Later sections link to that description.
 */
import ts from 'typescript'
import type { Kind } from '../../src/base/options/option-kinds.js'
import { blocks, code, linkTo, page, table } from './markdown.js'
import { optionTable } from './option-table.js'

type Kinds = Readonly<Record<string, Kind | undefined>>

const shapes: Readonly<Record<string, Kinds>> = optionTable

/** Entries without a section: nested options of other entries, and the results of `fromFiles`, `toKv` and the like. */
const needsNoSection = (entry: string) => /^(limits|faults|\w+Input|(folder|kv|view|array)Output)$/.test(entry)

const introduction = `\
This page lists every option of every call. [Configuration](../operations/configuration.md) explains the options that matter most,
and the [command reference](commands.md) lists flags and environment variables.

A name that ends in \`Ms\` is a time in milliseconds, and one that ends in \`Bytes\` is a size in bytes. A call refuses
an option that it does not have with an \`InvalidArgumentError\`, and so it does a plain object or a function after its
last parameter. Only the adapters for other packages, such as \`quorate/level\`, let the options of those packages pass.

An option that is \`undefined\` counts as omitted, unless it selects, guards or protects data. Such an option is refused
if it is \`undefined\`, and is marked *never undefined* below.`

export function optionsPage(program: ts.Program, outline: string, report: (problem: string) => void): string {
  const writer = new OptionsWriter(program, report)
  const chapters = program.getSourceFile(outline)!.statements.filter(ts.isInterfaceDeclaration)
  const entries = chapters.flatMap(({ members }) => members.map(({ name }) => name!.getText()))
  for (const entry of Object.keys(shapes))
    if (!entries.includes(entry) && !needsNoSection(entry))
      report(`The entry \`${entry}\` of the option table needs a property in scripts/reference/option-types.ts`)
  return page(
    'Options reference',
    'the option table and the TSDoc comments',
    introduction,
    chapters.map((chapter) => `- ${linkTo(writer.commentOf(chapter).heading)}`).join('\n'),
    ...chapters.map((chapter) => writer.chapter(chapter)),
  )
}

class OptionsWriter {
  readonly #program: ts.Program
  readonly #checker: ts.TypeChecker
  readonly #report: (problem: string) => void
  /** The heading of the section that describes each declaration. */
  readonly #headings = new Map<ts.Declaration, string>()

  constructor(program: ts.Program, report: (problem: string) => void) {
    this.#program = program
    this.#checker = program.getTypeChecker()
    this.#report = report
  }

  commentOf({ name }: ts.NamedDeclaration): { heading: string; text: string } {
    const comment = this.#checker.getSymbolAtLocation(name!)!.getDocumentationComment(this.#checker)
    const [heading, ...rest] = ts.displayPartsToString(comment).split('\n')
    return { heading: heading!, text: rest.join('\n').trim() }
  }

  chapter(chapter: ts.InterfaceDeclaration): string {
    const sections = chapter.members.map((member) => {
      const { heading, text } = this.commentOf(member)
      const type = this.#checker.getTypeAtLocation(member)
      // A few calls keep their shape next to their code. Their types list the same options.
      const kinds =
        shapes[member.name!.getText()] ?? Object.fromEntries(type.getProperties().map(({ name }) => [name, undefined]))
      return blocks(`### ${heading}`, text, this.#options(heading, '', kinds, type))
    })
    const { heading, text } = this.commentOf(chapter)
    return blocks(`## ${heading}`, text, ...sections)
  }

  /** Returns a table of the options that are new, links for the others, and a subsection for each nested object. */
  #options(heading: string, path: string, kinds: Kinds, type: ts.Type): string {
    const rows: string[][] = []
    const elsewhere = new Map<string, string[]>()
    const subsections: string[] = []
    const refer = (link: string, name: string) => elsewhere.set(link, [...(elsewhere.get(link) ?? []), code(name)])
    const isRequired = (name: string) => Number(kinds[name]?.isRequired ?? requires(type, name))
    const names = Object.keys(kinds).filter((name) => !kinds[name]?.isInternal)
    for (const name of names.sort((a, b) => isRequired(b) - isRequired(a))) {
      const declarations = this.#declarationsOf(type, name)
      const own = declarations.filter((each) => !this.#program.isSourceFileFromExternalLibrary(each.getSourceFile()))
      const declaration = own.find((each) => descriptionOf(each) !== '')
      if (declarations.length > 0 && own.length === 0) refer('[abstract-level](../integrations/level.md)', name)
      else if (declaration === undefined) {
        const place = own[0]?.getSourceFile().fileName.replace(/.*\/src\//, 'src/') ?? 'its type'
        this.#report(`The option \`${path}${name}\` of ${heading} has no description in ${place}`)
      } else if (this.#headings.has(declaration)) refer(linkTo(this.#headings.get(declaration)!), name)
      else {
        this.#headings.set(declaration, heading)
        const nested = this.#nested(`${path}${name}`, kinds[name]?.nestedShape, propertiesOf(type, name)[0]!)
        subsections.push(nested.section)
        rows.push([
          `${code(name)}${isRequired(name) ? ' (required)' : kinds[name]?.ifUndefined ? ' (never undefined)' : ''}`,
          code(typeOf(own, kinds[name])),
          `${blocks(...new Set(own.map(descriptionOf)))} ${nested.reference}`,
        ])
      }
    }
    const links = [...elsewhere].map(([link, names]) => `- ${names.join(', ')}: see ${link}.`)
    return blocks(table(['option', 'type', 'description'], rows), links.join('\n'), ...subsections)
  }

  /** Returns the subsection for nested options, unless an earlier one describes them all, and a reference to it. */
  #nested(path: string, kinds: Kinds | undefined, property: ts.Symbol): { section: string; reference: string } {
    if (kinds === undefined) return { section: '', reference: '' }
    const type = this.#checker.getTypeOfSymbol(property)
    const declarations = Object.keys(kinds).flatMap((name) => this.#declarationsOf(type, name))
    const earlier = new Set(declarations.map((declaration) => this.#headings.get(declaration)))
    const [only] = earlier
    if (earlier.size === 1 && only !== undefined) return { section: '', reference: `See ${linkTo(only)}.` }
    const heading = `Options in ${code(path)}`
    const section = blocks(`#### ${heading}`, this.#options(heading, `${path}.`, kinds, type))
    return { section, reference: `See ${linkTo(heading)}.` }
  }

  #declarationsOf(type: ts.Type, name: string): ts.Declaration[] {
    return propertiesOf(type, name).flatMap((property) => property.declarations ?? [])
  }
}

const alternativesOf = (type: ts.Type): ts.Type[] => (type.isUnion() ? type.types : [type])

/** Returns the property of each alternative of a union that has it. */
function propertiesOf(type: ts.Type, name: string): ts.Symbol[] {
  return alternativesOf(type)
    .filter(({ flags }) => !(flags & ts.TypeFlags.String))
    .flatMap((alternative) => alternative.getProperty(name) ?? [])
}

function requires(type: ts.Type, name: string): boolean {
  const objects = alternativesOf(type).filter(({ flags }) => flags & (ts.TypeFlags.Object | ts.TypeFlags.Intersection))
  const properties = objects.map((object) => object.getProperty(name))
  return properties.every((property) => property !== undefined && !(property.flags & ts.SymbolFlags.Optional))
}

/** The summary of a declaration's TSDoc. Examples are left to the API reference. */
function descriptionOf(declaration: ts.Declaration): string {
  const summary = ts.getJSDocCommentsAndTags(declaration).findLast(ts.isJSDoc)?.comment
  return (ts.getTextOfJSDocComment(summary) ?? '').replace(
    /\{@link ([^\s|}]+)[\s|]*([^}]*)\}/g,
    (_link, name, label) => (label === '' ? code(name) : label),
  )
}

/** The type as the source writes it. An option that has its own subsection is abbreviated. */
function typeOf(declarations: readonly ts.Declaration[], kind: Kind | undefined): string {
  if (kind?.nestedShape !== undefined)
    return `${kind.accepts(true) ? 'boolean | ' : ''}object${kind.type === undefined ? '' : ` | ${kind.type}`}`
  const types = new Set(
    declarations.map((declaration) =>
      ts.isPropertySignature(declaration) && !declaration.type!.getText().includes("['method']")
        ? declaration.type!.getText().replace(/\s*\|\s*undefined$/, '')
        : 'function',
    ),
  )
  const text = [...types].join(' | ').replace(/^\|\s*|readonly |\/\*\*[\s\S]*?\*\//g, '')
  return text.replace(/^\((\(.*|\w+ extends .*)\)$/s, '$1')
}
