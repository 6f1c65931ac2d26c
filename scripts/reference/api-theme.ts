/**
 * A compact theme for typedoc-plugin-markdown. The plugin formats types, signatures and comments, and this theme
 * arranges them: a signature replaces the sections on parameters and results, and inherited members become links.
 */
import {
  type Comment,
  type DeclarationReflection,
  makeRecursiveVisitor,
  type Reflection,
  ReflectionKind,
  type SignatureReflection,
  type SomeType,
  TypeContext,
  type TypeParameterReflection,
} from 'typedoc'
import { type MarkdownPageEvent, MarkdownTheme, MarkdownThemeContext } from 'typedoc-plugin-markdown'
import { type ApiLayout, type EntryPoint, symbolKinds } from './api-layout.js'
import { blocks, code, codeBlock, page, table } from './markdown.js'

const source = 'the TSDoc comments'

export function themeFor(layout: ApiLayout): typeof MarkdownTheme {
  return class extends MarkdownTheme {
    override render(event: MarkdownPageEvent): string {
      const writer = new PageWriter(this, event as MarkdownPageEvent<Reflection>, layout)
      const entryPoint = layout.entryPoints.find(({ module }) => module === event.model)
      return entryPoint === undefined ? writer.index() : writer.entryPoint(entryPoint)
    }
  }
}

class PageWriter extends MarkdownThemeContext {
  readonly #layout: ApiLayout

  constructor(theme: MarkdownTheme, event: MarkdownPageEvent<Reflection>, layout: ApiLayout) {
    super(theme, event, theme.application.options)
    this.#layout = layout
  }

  override urlTo(reflection: Reflection): string {
    return this.#layout.urlOf(reflection, this.page.model)
  }

  index(): string {
    const rows = this.#layout.entryPoints.map((entryPoint) => {
      const symbols = this.#layout.symbolsOf(entryPoint)
      const values = symbols.filter((symbol) => symbol.kindOf([ReflectionKind.Function, ReflectionKind.Class]))
      return [this.#link(entryPoint.module, entryPoint.name), this.#links(values)]
    })
    return page(
      'API reference',
      source,
      `Each entry point has a page, which also describes its interfaces and types. The methods of \`store.kv\` are
those of [\`Store\`](quorate.md#interface-store) and [\`KV\`](quorate.md#interface-kv). There are separate
references of [options](../options.md), [commands](../commands.md) and [metrics](../metrics.md).`,
      table(['entry point', 'functions and classes'], rows),
    )
  }

  entryPoint(entryPoint: EntryPoint): string {
    const symbols = this.#layout.symbolsOf(entryPoint)
    const groups = symbolKinds
      .map(({ kind, plural }) => ({ plural, members: symbols.filter((symbol) => symbol.kindOf(kind)) }))
      .filter(({ members }) => members.length > 0)
    const others = [...entryPoint.exports]
      .filter(([name, symbol]) => !symbols.includes(symbol) || name !== symbol.name)
      .sort(([a], [b]) => a.localeCompare(b, 'en'))
    return page(
      entryPoint.name,
      source,
      '[All entry points](README.md)',
      ...groups.map(({ plural, members }) => `**${plural}:** ${this.#links(members)}`),
      ...groups.flatMap(({ members }) => members.map((symbol) => this.#symbol(symbol))),
      others.length === 0 ? '' : '## Also exported',
      others.map(([name, symbol]) => this.#link(symbol, name)).join(', '),
    )
  }

  #symbol(symbol: DeclarationReflection): string {
    const heading = `## ${this.#layout.headingOf(symbol)}`
    if (symbol.kindOf(ReflectionKind.Function)) return blocks(heading, this.#signatures(symbol))
    const isAlias = symbol.kindOf([ReflectionKind.TypeAlias, ReflectionKind.Variable])
    const members = symbol.children ?? []
    const own = members.filter((member) => this.#layout.originalOf(member) === member)
    const ofKind = (kind: ReflectionKind) => own.filter((member) => member.kindOf(kind))
    return blocks(
      heading,
      isAlias ? this.#definition(symbol) : this.#supertypes(symbol),
      this.#comment(symbol.comment),
      isAlias ? this.#typeLinks(symbol, [symbol.type]) : '',
      this.#inherited(members.filter((member) => !own.includes(member))),
      ...ofKind(ReflectionKind.Constructor).map((member) => this.#signatures(member)),
      this.#signatures(symbol),
      this.#properties([
        ...ofKind(ReflectionKind.Property | ReflectionKind.Accessor | ReflectionKind.EnumMember),
        ...documentedFieldsOf([symbol.type]),
      ]),
      ...ofKind(ReflectionKind.Method).map((method) =>
        blocks(`### ${this.#layout.headingOf(method)}`, this.#signatures(method)),
      ),
    )
  }

  /** The plugin indents the objects of a union badly, so each of them gets one line. */
  #definition(symbol: DeclarationReflection): string {
    const { name, type, typeParameters } = symbol
    if (type?.type !== 'union' || !type.types.some((member) => member.type !== 'literal'))
      return this.partials.declarationTitle(symbol)
    const parameters = typeParameters === undefined ? '' : `<${typeParameters.map(parameterText).join(', ')}>`
    const members = type.types.map((member) => `  | ${member.stringify(TypeContext.unionElement)}`)
    return codeBlock('ts', [`type ${name}${parameters} =`, ...members])
  }

  #supertypes({ typeParameters = [], extendedTypes = [], implementedTypes = [] }: DeclarationReflection): string {
    const sentence = (start: string, items: string[]) => (items.length === 0 ? [] : [`${start} ${items.join(', ')}.`])
    const types = (list: SomeType[]) => list.filter(isVisible).map((type) => this.partials.someType(type))
    const parameters = typeParameters.map(parameterText).map(code)
    return [
      ...sentence('Type parameters:', parameters),
      ...sentence('Extends', types(extendedTypes)),
      ...sentence('Implements', types(implementedTypes)),
    ].join(' ')
  }

  #inherited(members: readonly DeclarationReflection[]): string {
    const names = new Map<Reflection, string[]>()
    for (const member of members) {
      if (member.flags.isStatic || member.kindOf(ReflectionKind.Constructor)) continue
      const owner = this.#layout.originalOf(member).parent!
      names.set(owner, [...(names.get(owner) ?? []), code(member.name)])
    }
    return [...names].map(([owner, list]) => `- ${list.join(', ')}: see ${this.#link(owner)}.`).join('\n')
  }

  #signatures({ signatures = [], comment, kind }: DeclarationReflection): string {
    const sharedComment = kind === ReflectionKind.Interface ? undefined : comment
    return blocks(...signatures.map((signature) => this.#signature(signature, signature.comment ?? sharedComment)))
  }

  #signature(signature: SignatureReflection, comment: Comment | undefined): string {
    const { parameters = [], typeParameters = [] } = signature
    // Implementations call their options `rawOptions` until they have validated them.
    for (const parameter of parameters) if (parameter.name === 'rawOptions') parameter.name = 'options'
    const described = [...typeParameters, ...parameters].filter((parameter) => parameter.comment?.summary.length)
    const types = parameters.map(({ type }) => type)
    return blocks(
      this.partials.signatureTitle(signature),
      this.#comment(comment),
      described.map(({ name, comment }) => `- ${code(name)}: ${this.#comment(comment)}`).join('\n'),
      this.#properties(documentedFieldsOf([...types, signature.type])),
      this.#typeLinks(signature.parent.parent!, [...types, signature.type]),
    )
  }

  /** A table cell cannot hold a code block, so the examples of the properties follow the table. */
  #properties(properties: readonly DeclarationReflection[]): string {
    const examples: string[] = []
    const rows = properties.map((property) => {
      const { name, flags, getSignature, signatures } = property
      const comment = (property.comment ?? getSignature?.comment ?? signatures?.[0]?.comment)?.clone()
      for (const { content } of comment?.getTags('@example') ?? [])
        examples.push(`Example of ${code(name)}:`, this.helpers.getCommentParts(content))
      comment?.removeTags('@example')
      const type = property.type ?? getSignature?.type
      const text = signatures ? this.partials.functionType(signatures) : this.partials.someType(type)
      return [code(flags.isOptional ? `${name}?` : name), text, this.#comment(comment)]
    })
    return blocks(table(['property', 'type', 'description'], rows), ...examples)
  }

  #comment(comment: Comment | undefined): string {
    if (comment === undefined) return ''
    const tags = comment.blockTags.map(({ tag, content }) => {
      const text = this.helpers.getCommentParts(content).trim()
      const label = `${tag[1]!.toUpperCase()}${tag.slice(2)}:`
      return tag === '@example' ? blocks(label, text) : `**${label}** ${text}`
    })
    return blocks(this.helpers.getCommentParts(comment.summary).trim(), ...tags)
  }

  /** A code block cannot contain links, so the types that it names are listed after it. */
  #typeLinks(except: Reflection, types: readonly (SomeType | undefined)[]): string {
    const targets = new Set<Reflection>()
    const visitor = makeRecursiveVisitor({
      reference({ reflection }) {
        if (reflection?.parent?.kindOf(ReflectionKind.Module) && reflection !== except) targets.add(reflection)
      },
      reflection({ declaration: { children = [], signatures = [] } }) {
        const parameters = signatures.flatMap(({ parameters = [] }) => parameters)
        for (const { type } of [...children, ...parameters, ...signatures]) type?.visit(visitor)
      },
    })
    for (const type of types) type?.visit(visitor)
    return targets.size === 0 ? '' : `Types: ${this.#links([...targets])}`
  }

  #link(target: Reflection, name = target.name): string {
    return `[${code(name)}](${this.urlTo(target)})`
  }

  #links(targets: readonly Reflection[]): string {
    return targets.map((target) => this.#link(target)).join(', ')
  }
}

const parameterText = ({ name, default: type }: TypeParameterReflection) => (type ? `${name} = ${type}` : name)

/** A base type that the package does not export has no page. Its members appear in the types that extend it. */
function isVisible(type: SomeType): boolean {
  return type.type !== 'reference' || type.reflection !== undefined || type.package !== 'quorate'
}

/** The fields of inline object types that have comments, which the code block of the type does not show. */
function documentedFieldsOf(types: readonly (SomeType | undefined)[]): DeclarationReflection[] {
  const fields: DeclarationReflection[] = []
  const visitor = makeRecursiveVisitor({
    reflection: ({ declaration }) => void fields.push(...(declaration.children ?? [])),
  })
  for (const type of types) type?.visit(visitor)
  return fields.filter((field) => field.hasComment() || field.signatures?.[0]?.hasComment())
}
