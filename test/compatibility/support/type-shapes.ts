/** Questions about a single type or member that the compiler's API does not answer directly. */
import ts from 'typescript'

export const alternativesOf = (type: ts.Type): readonly ts.Type[] => (type.isUnion() ? type.types : [type])
export const partsOf = (type: ts.Type): readonly ts.Type[] => (type.isIntersection() ? type.types : [type])
export const isObject = (type: ts.Type): boolean => partsOf(type).every(({ flags }) => flags & ts.TypeFlags.Object)
export const isOptional = (member: ts.Symbol): boolean => (member.flags & ts.SymbolFlags.Optional) !== 0

export const hasObjectFlag = (type: ts.Type, flag: ts.ObjectFlags): boolean =>
  (type.flags & ts.TypeFlags.Object) !== 0 && ((type as ts.ObjectType).objectFlags & flag) !== 0

export const isReference = (type: ts.Type): type is ts.TypeReference => hasObjectFlag(type, ts.ObjectFlags.Reference)

/** The generic type of which this one is an instantiation, or else the type itself. */
export const genericOf = (type: ts.Type): ts.Type => (isReference(type) ? type.target : type)

export const hasModifier = (declaration: ts.Declaration | undefined, flag: ts.ModifierFlags): boolean =>
  declaration !== undefined && (ts.getCombinedModifierFlags(declaration) & flag) !== 0

export const isPrivate = (member: ts.Symbol): boolean =>
  member.name.startsWith('#') || hasModifier(member.valueDeclaration, ts.ModifierFlags.Private)

export const isReadonly = (member: ts.Symbol): boolean =>
  hasModifier(member.declarations?.[0], ts.ModifierFlags.Readonly) ||
  (member.flags & ts.SymbolFlags.Accessor) === ts.SymbolFlags.GetAccessor

/** The name of an interface, class or type alias. */
export function nameOf(type: ts.Type): string | undefined {
  return genericOf(type).isClassOrInterface() ? type.getSymbol()?.name : type.aliasSymbol?.name
}

/** The members that programs can use. The compiler's name of a symbol key contains an id, which is removed. */
export function membersOf(type: ts.Type): Map<string, ts.Symbol> {
  const members = type
    .getProperties()
    .filter((member) => !isPrivate(member) && !(member.flags & ts.SymbolFlags.Prototype))
  return new Map(members.map((member) => [member.name.replace(/^__@(.*)@\d+$/, '[$1]'), member]))
}

/** The names of a declaration and of those around it, such as `NodeStatus.disk.freeBytes`. */
export function pathOf(declaration: ts.Node): string {
  const names: string[] = []
  for (let node = declaration; !ts.isSourceFile(node); node = node.parent) {
    const { name } = node as ts.NamedDeclaration
    if (name !== undefined) names.unshift(name.getText())
  }
  return names.join('.')
}

/** All types that a class or interface extends, directly or not. */
export function ancestorsOf(type: ts.Type): ts.Type[] {
  return (genericOf(type).getBaseTypes() ?? []).flatMap((base) => [base, ...ancestorsOf(base)])
}

/** Identifies a type parameter across two versions, in which its name may differ. */
export function positionOf(parameter: ts.Type): string {
  const declaration = parameter.symbol.declarations![0]!
  if (!ts.isTypeParameterDeclaration(declaration)) return 'this'
  const owner = declaration.parent
  const index = (owner as ts.SignatureDeclaration).typeParameters?.indexOf(declaration)
  return `${ts.isFunctionLike(owner) ? 'function' : 'type'} ${index ?? 'local'}`
}

/** The possible results of a conditional type, as they are declared. */
export function branchesOf(type: ts.Type, checker: ts.TypeChecker): ts.Type[] {
  const branches = (node: ts.TypeNode): ts.Type[] =>
    ts.isConditionalTypeNode(node)
      ? [node.trueType, node.falseType].flatMap(branches)
      : [checker.getTypeFromTypeNode(node)]
  return branches((type as ts.ConditionalType).root.node)
}

/** The operands of a type that the compiler cannot evaluate until its type parameters are known. */
export function operandsOf(type: ts.Type, checker: ts.TypeChecker): readonly ts.Type[] | undefined {
  if (type.flags & ts.TypeFlags.IndexedAccess) {
    const { objectType, indexType } = type as ts.IndexedAccessType
    return [objectType, indexType]
  }
  if (type.isIndexType()) return [type.type]
  if (
    hasObjectFlag(type, ts.ObjectFlags.Mapped) &&
    type.getProperties().length + checker.getIndexInfosOfType(type).length === 0
  )
    return [
      checker.getTypeFromTypeNode((type.symbol.declarations![0] as ts.MappedTypeNode).type!),
      ...(type.aliasTypeArguments ?? []),
    ]
  return undefined
}
