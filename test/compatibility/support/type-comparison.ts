/**
 * Compares an old type with its current version, member by member. The compiler's assignability is unsuitable for this:
 * it rejects two copies of a class with private members, accepts a narrowed parameter of a method and a removed
 * optional member, and stops at the first difference.
 *
 * Invariants:
 * 1. A value flows from `source` to `target`. The source is the old type if the program supplies the value, and the
 *    current type if the program receives it. Parameters reverse the direction.
 * 2. A break is named after the innermost declaration, so it has one name however many calls lead to it.
 */
import ts from 'typescript'
import {
  alternativesOf,
  ancestorsOf,
  branchesOf,
  genericOf,
  hasModifier,
  isObject,
  isOptional,
  isPrivate,
  isReadonly,
  isReference,
  membersOf,
  nameOf,
  operandsOf,
  partsOf,
  pathOf,
  positionOf,
} from './type-shapes.js'

const directions = ['supplied', 'received'] as const
export type Direction = (typeof directions)[number]

export interface Break {
  /** Missing until the comparison has returned to a declaration with a name. */
  readonly member?: string
  readonly problem: string
}

export const inMember = (member: string, breaks: readonly Break[]): Break[] =>
  breaks.map((each) => ({ member, ...each }))

const reversed = (direction: Direction): Direction => (direction === 'supplied' ? 'received' : 'supplied')

/** Converts [old, current] to [source, target], and back. */
const ordered = <T>(a: T, b: T, direction: Direction): [T, T] => (direction === 'supplied' ? [a, b] : [b, a])

export class TypeComparison {
  readonly #checker: ts.TypeChecker
  readonly #isOwn: (declaration: ts.Node) => boolean
  readonly #isHandleName: (name: string) => boolean
  readonly #ids = new Map<object, number>()
  /** A pair that is still being compared has no breaks, which ends the recursion of a recursive type. */
  readonly #results = new Map<string, readonly Break[]>()
  readonly #visits: { key: string; old: ts.Type; direction: Direction }[] = []
  /** The pairs of generic types whose members are being compared. */
  readonly #expanding = new Set<string>()
  /** What the new type parameters of a signature stand for in an old call, where the rewrite has left them. */
  readonly #addedParameters = new Map<ts.Type, ts.Type>()

  /** `isOwn` tells the declarations of the two versions from those of the libraries that they share. */
  constructor(checker: ts.TypeChecker, isOwn: (declaration: ts.Node) => boolean, isHandle: (name: string) => boolean) {
    this.#checker = checker
    this.#isOwn = isOwn
    this.#isHandleName = isHandle
  }

  compare(old: ts.Type, current: ts.Type, direction: Direction): readonly Break[] {
    return this.#flow(...ordered(old, current, direction), direction)
  }

  /** Checks that each list of type arguments that was valid still is. */
  typeParameters(old: readonly ts.Type[], current: readonly ts.Type[]): readonly Break[] {
    const required = (list: readonly ts.Type[]) => list.filter((type) => type.getDefault() === undefined).length
    if (current.length < old.length || required(current) > required(old))
      return [{ problem: 'takes another number of type arguments' }]
    return old.flatMap((type, index) => this.#flow(this.#boundOf(type), this.#boundOf(current[index]!), 'supplied'))
  }

  /** Returns a lookup of the directions in which an old type has occurred up to now, or both if it has not. */
  directionsSoFar(): (old: ts.Type) => readonly Direction[] {
    const identityOf = (type: ts.Type) => type.getSymbol()?.declarations?.[0] ?? type.aliasSymbol ?? type
    const seen = { supplied: new Set<unknown>(), received: new Set<unknown>() }
    for (const { old, direction } of this.#visits)
      for (const type of alternativesOf(old)) {
        seen[direction].add(identityOf(type))
        // `Partial<Tuning>` and `extends Tuning` are occurrences of `Tuning`.
        if (direction === 'received' || !this.#isHandle(type))
          for (const member of type.getProperties()) seen[direction].add(member.declarations?.[0]?.parent)
      }
    return (old) => {
      if (this.#isHandle(old)) return ['received']
      const found = directions.filter((each) => alternativesOf(old).every((type) => seen[each].has(identityOf(type))))
      return found.length > 0 ? found : directions
    }
  }

  #flow(from: ts.Type, to: ts.Type, direction: Direction): readonly Break[] {
    const [source, target] = [this.#resolve(from), this.#resolve(to)]
    const key = this.#keyOf(source, target, direction)
    if (!this.#results.has(key)) {
      this.#results.set(key, [])
      this.#visits.push({ key, old: ordered(source, target, direction)[0], direction })
      const breaks = source === target ? [] : this.#types(source, target, direction)
      this.#results.set(key, [...new Map(breaks.map((each) => [`${each.member} ${each.problem}`, each])).values()])
    }
    return this.#results.get(key)!
  }

  #types(source: ts.Type, target: ts.Type, direction: Direction): readonly Break[] {
    const checker = this.#checker
    const mismatch = () => this.#mismatch(source, direction)
    // A program may have done anything with a value of the type `any`.
    if (target.flags & ts.TypeFlags.Any)
      return direction === 'supplied' || source.flags & ts.TypeFlags.Any ? [] : mismatch()
    if (source.flags & ts.TypeFlags.Never || target.flags & ts.TypeFlags.Unknown) return []
    if (source.flags & ts.TypeFlags.Any) return direction === 'received' ? [] : mismatch()
    if (source.isUnion()) {
      const breaks = source.types.flatMap((each) => this.#flow(each, target, direction))
      const name = nameOf(source)
      return name !== undefined && name === nameOf(target) ? inMember(name, breaks) : breaks
    }
    if (target.isUnion()) return this.#union(source, target, direction)
    if ([source, target].some((type) => type.isIntersection() && !isObject(type)))
      return this.#intersections(source, target, direction)
    if (source.flags & target.flags & ts.TypeFlags.Conditional) return this.#conditionals(source, target, direction)
    if (source.flags & target.flags & ts.TypeFlags.TypeParameter)
      return positionOf(source) === positionOf(target) ? [] : mismatch()

    const [sourceOperands, targetOperands] = [operandsOf(source, checker), operandsOf(target, checker)]
    if (sourceOperands && targetOperands && source.flags === target.flags)
      return this.#pairwise(sourceOperands, targetOperands, direction)
    if (source.flags & ts.TypeFlags.InstantiableNonPrimitive)
      return this.#flow(this.#boundOf(source), target, direction)
    if (isObject(source) && isObject(target)) return this.#objects(source, target, direction)
    return checker.isTypeAssignableTo(source, target) ? [] : mismatch()
  }

  /** Compares types such as `Options & Extra` and `string & Brand`, in which a part is not an object. */
  #intersections(source: ts.Type, target: ts.Type, direction: Direction): readonly Break[] {
    if (!partsOf(source).some(isObject) && this.#checker.isTypeAssignableTo(source, target)) return []
    const others = partsOf(target).filter((part) => !isObject(part))
    return [
      ...others.flatMap((part) => this.#closest(partsOf(source), (each) => this.#flow(each, part, direction))),
      ...(partsOf(target).some(isObject) ? this.#members(source, target, direction) : []),
    ]
  }

  #conditionals(source: ts.Type, target: ts.Type, direction: Direction): readonly Break[] {
    const [sources, targets] = [branchesOf(source, this.#checker), branchesOf(target, this.#checker)]
    const breaks =
      sources.length === targets.length
        ? this.#pairwise(sources, targets, direction)
        : [{ problem: 'has other branches' }]
    return [
      ...inMember(pathOf((source as ts.ConditionalType).root.node), breaks),
      ...this.#pairwise(this.#argumentsOf(source), this.#argumentsOf(target), direction),
    ]
  }

  /** Compares a type with its counterpart in a union, so that a break names the member and not the whole union. */
  #union(source: ts.Type, target: ts.UnionType, direction: Direction): readonly Break[] {
    if (target.types.some((type) => type === source || type.flags & source.flags & ts.TypeFlags.Undefined)) return []
    const namesakes = target.types.filter((type) => nameOf(source) !== undefined && nameOf(type) === nameOf(source))
    const candidates =
      namesakes.length > 0
        ? namesakes
        : target.types.filter((type) => !(type.flags & ts.TypeFlags.Undefined) && !this.#tagsDiffer(source, type))
    if (candidates.length === 0) return this.#mismatch(source, direction)
    const breaks = this.#closest(candidates, (type) => this.#flow(source, type, direction))
    const mayFitWhole = source.flags & ts.TypeFlags.Instantiable && breaks.some(({ member }) => member === undefined)
    return mayFitWhole && this.#boundOf(source) !== source
      ? this.#flow(this.#boundOf(source), target, direction)
      : breaks
  }

  /** Whether two types have different literals in one member, as the cases of a discriminated union do. */
  #tagsDiffer(a: ts.Type, b: ts.Type): boolean {
    return (
      isObject(a) &&
      a.getProperties().some((member) => {
        const tags = [member, b.getProperty(member.name)].map((each) => each && this.#checker.getTypeOfSymbol(each))
        return (
          tags.every((tag) => tag !== undefined && tag.flags & ts.TypeFlags.Literal) &&
          !this.#checker.isTypeAssignableTo(tags[0]!, tags[1]!)
        )
      })
    )
  }

  #objects(source: ts.Type, target: ts.Type, direction: Direction): readonly Break[] {
    const checker = this.#checker
    const typeArguments = () => this.#pairwise(this.#argumentsOf(source), this.#argumentsOf(target), direction)
    // Library types such as `Promise`, `Map` and `EventEmitter` pass on values of their type arguments.
    if (isReference(source) && genericOf(source) === genericOf(target)) return typeArguments()
    if (checker.isArrayType(target) || checker.isTupleType(target)) return this.#arrays(source, target, direction)
    if (this.#isLibrary(target) && (this.#isLibrary(source) || this.#argumentsOf(target).length === 0)) {
      if (checker.isTypeAssignableTo(source, target)) return []
      if (this.#argumentsOf(target).length === 0) return this.#mismatch(source, direction)
    }
    if (direction === 'supplied' && this.#isHandle(source)) {
      // The program got this object from the package, so it now has the current version of it.
      if ([source, ...ancestorsOf(source)].some((type) => nameOf(type) === nameOf(target))) return typeArguments()
    }
    if (direction === 'supplied' && target.getProperties().some(isPrivate)) return this.#mismatch(source, direction)

    // A method such as `View.withIndex` returns ever larger instantiations of its own type.
    const isGeneric = this.#argumentsOf(source).length + this.#argumentsOf(target).length > 0
    const key = this.#keyOf(source.aliasSymbol ?? genericOf(source), target.aliasSymbol ?? genericOf(target), direction)
    if (isGeneric && !this.#isLibrary(source) && this.#expanding.has(key)) return typeArguments()
    this.#expanding.add(key)
    const breaks = [
      ...this.#members(source, target, direction),
      ...this.#ancestors(source, target, direction),
      ...this.#indexSignatures(source, target, direction),
      ...this.#overloads(source.getCallSignatures(), target.getCallSignatures(), direction),
      ...this.#overloads(source.getConstructSignatures(), target.getConstructSignatures(), direction),
    ]
    this.#expanding.delete(key)
    return breaks
  }

  #arrays(source: ts.Type, target: ts.Type, direction: Direction): readonly Break[] {
    const checker = this.#checker
    const lengthOf = (type: ts.Type) => checker.getTypeOfSymbol(type.getProperty('length')!)
    const losesWrites = target.getProperty('push') !== undefined && source.getProperty('push') === undefined
    if (
      !checker.isArrayLikeType(source) ||
      losesWrites ||
      !checker.isTypeAssignableTo(lengthOf(source), lengthOf(target))
    )
      return this.#mismatch(source, direction)
    if (checker.isArrayType(target))
      return this.#flow(source.getNumberIndexType()!, target.getNumberIndexType()!, direction)
    const fits =
      checker.isTupleType(source) &&
      (genericOf(source) as ts.TupleType).minLength >= (genericOf(target) as ts.TupleType).minLength
    return fits
      ? this.#pairwise(this.#argumentsOf(source), this.#argumentsOf(target), direction)
      : this.#mismatch(source, direction)
  }

  #members(source: ts.Type, target: ts.Type, direction: Direction): Break[] {
    const [old, current] = ordered(membersOf(source), membersOf(target), direction)
    return [...new Map([...current, ...old])].flatMap(([name, { declarations }]) => {
      const breaks = this.#member(old.get(name), current.get(name), direction)
      const declaration = declarations?.find(this.#isOwn)
      if (declaration !== undefined) return inMember(pathOf(declaration), breaks)
      return breaks.map((each) => (each.member === undefined ? { problem: `${name} ${each.problem}` } : each))
    })
  }

  #member(old: ts.Symbol | undefined, current: ts.Symbol | undefined, direction: Direction): readonly Break[] {
    if (current === undefined) return [{ problem: 'was removed' }]
    if (old === undefined)
      return direction === 'supplied' && !isOptional(current) ? [{ problem: 'is new and required' }] : []
    // `#ancestors` compares what both versions inherit from a class of a library.
    if (old.valueDeclaration === current.valueDeclaration && this.#isFromDependency(old)) return []
    const [source, target] = ordered(old, current, direction)
    const breaks: Break[] = []
    if (isOptional(source) && !isOptional(target))
      breaks.push({ problem: direction === 'supplied' ? 'is now required' : 'is now optional' })
    if (isReadonly(current) && !isReadonly(old)) breaks.push({ problem: 'is now readonly' })

    const [from, to] = [this.#checker.getTypeOfSymbol(source), this.#checker.getTypeOfSymbol(target)]
    // With `exactOptionalPropertyTypes`, the `undefined` of an absent member is not the one that is written out.
    const takesUndefined = (type: ts.Type) => alternativesOf(type).includes(this.#checker.getUndefinedType())
    if (direction === 'supplied' && takesUndefined(from) && to.isUnion() && !takesUndefined(to))
      breaks.push({ problem: 'no longer accepts undefined' })
    const present = isOptional(source)
      ? alternativesOf(from).filter(({ flags }) => !(flags & ts.TypeFlags.Undefined))
      : [from]
    return [...breaks, ...present.flatMap((type) => this.#flow(type, to, direction))]
  }

  /** Whether Node.js or a dependency declares a member, as opposed to the package or the language. */
  #isFromDependency(member: ts.Symbol): boolean {
    const owner = member.valueDeclaration?.parent
    return owner !== undefined && !this.#isOwn(owner) && !owner.getSourceFile().hasNoDefaultLib
  }

  /** Compares the type arguments of a shared base class, such as the events of an `EventEmitter`. */
  #ancestors(source: ts.Type, target: ts.Type, direction: Direction): Break[] {
    return [target, ...ancestorsOf(target)].flatMap((base) => {
      const shared = [source, ...ancestorsOf(source)].find((type) => genericOf(type) === genericOf(base))
      return shared !== undefined && base.getProperties().some((member) => this.#isFromDependency(member))
        ? this.#flow(shared, base, direction)
        : []
    })
  }

  #indexSignatures(source: ts.Type, target: ts.Type, direction: Direction): Break[] {
    const [old, current] = ordered(source, target, direction)
    return this.#checker.getIndexInfosOfType(old).flatMap(({ keyType, type }) => {
      const counterpart = this.#checker.getIndexInfosOfType(current).find((index) => index.keyType === keyType)
      return counterpart === undefined
        ? [{ problem: 'lost its index signature' }]
        : this.compare(type, counterpart.type, direction)
    })
  }

  /** Each way to call the target needs an overload of the source. */
  #overloads(sources: readonly ts.Signature[], targets: readonly ts.Signature[], direction: Direction): Break[] {
    const isPublic = ({ declaration }: ts.Signature) =>
      !hasModifier(declaration, ts.ModifierFlags.NonPublicAccessibilityModifier)
    const candidates = sources.filter(isPublic)
    return targets
      .filter(isPublic)
      .flatMap((target) =>
        candidates.length === 0
          ? [{ problem: direction === 'received' ? 'can no longer be called' : 'must now be a function' }]
          : this.#closest(candidates, (source) => this.#signatures(source, target, direction)),
      )
  }

  #signatures(source: ts.Signature, target: ts.Signature, direction: Direction): Break[] {
    const [old, current] = ordered(source.typeParameters ?? [], target.typeParameters ?? [], direction)
    for (const type of current.slice(old.length))
      this.#addedParameters.set(type, type.getDefault() ?? this.#boundOf(type))
    const breaks = old.length > 0 ? [...this.typeParameters(old, current)] : []

    const [taken, passed] = [this.#parametersOf(source), this.#parametersOf(target)]
    if (taken.required > passed.required)
      breaks.push({ problem: direction === 'received' ? 'requires more arguments' : 'is called with fewer arguments' })
    // A program's function may ignore an argument, but a program's call must not have one too many.
    if (direction === 'received' && taken.allowed < passed.allowed) breaks.push({ problem: 'takes fewer arguments' })
    const count = Math.min(taken.allowed, passed.allowed, Math.max(source.parameters.length, target.parameters.length))
    for (let index = 0; index < count; index++)
      breaks.push(...this.#flow(passed.typeAt(index), taken.typeAt(index), reversed(direction)))
    if (!(target.getReturnType().flags & ts.TypeFlags.Void))
      breaks.push(...this.#flow(source.getReturnType(), target.getReturnType(), direction))
    if (this.#checker.getTypePredicateOfSignature(target) && !this.#checker.getTypePredicateOfSignature(source))
      breaks.push({ problem: 'differs in its type predicate' })
    for (const type of current) this.#addedParameters.delete(type)
    return breaks
  }

  #parametersOf(signature: ts.Signature) {
    const nodes = signature.parameters.map(
      (parameter) => parameter.valueDeclaration as ts.ParameterDeclaration | undefined,
    )
    return {
      required: nodes.filter((node) => !node?.questionToken && !node?.dotDotDotToken).length,
      allowed: nodes.at(-1)?.dotDotDotToken ? Number.POSITIVE_INFINITY : nodes.length,
      typeAt: (index: number) => signature.getTypeParameterAtPosition(index),
    }
  }

  /** Returns the breaks of the candidate that fits best. The others leave no results and no directions behind. */
  #closest<Candidate>(
    candidates: readonly Candidate[],
    attempt: (each: Candidate) => readonly Break[],
  ): readonly Break[] {
    if (candidates.length === 1) return attempt(candidates[0]!)
    const costs: number[] = []
    for (const candidate of candidates) {
      const start = this.#visits.length
      const breaks = attempt(candidate)
      if (breaks.length === 0) return breaks
      // A break without a member means that the candidate itself is of another kind.
      costs.push(breaks.reduce((sum, { member }) => sum + (member === undefined ? 1000 : 1), 0))
      for (const { key } of this.#visits.splice(start)) this.#results.delete(key)
    }
    return attempt(candidates[costs.indexOf(Math.min(...costs))]!)
  }

  #pairwise(sources: readonly ts.Type[], targets: readonly ts.Type[], direction: Direction): Break[] {
    return sources.slice(0, targets.length).flatMap((source, index) => this.#flow(source, targets[index]!, direction))
  }

  #mismatch(source: ts.Type, direction: Direction): Break[] {
    return [
      {
        problem: `${direction === 'supplied' ? 'no longer accepts' : 'may now be'} ${this.#checker.typeToString(source)}`,
      },
    ]
  }

  #resolve(type: ts.Type): ts.Type {
    // The compiler treats a name that it cannot find as `any`, which would hide every break.
    if (/^(?:error|unresolved)$/.test((type as { intrinsicName?: string }).intrinsicName ?? ''))
      throw new Error(`The declarations use a type that does not exist: ${this.#checker.typeToString(type)}`)
    if (type.flags & ts.TypeFlags.Substitution) return this.#resolve((type as ts.SubstitutionType).baseType)
    return this.#addedParameters.get(type) ?? type
  }

  #boundOf(type: ts.Type): ts.Type {
    return this.#checker.getBaseConstraintOfType(type) ?? this.#checker.getUnknownType()
  }

  #argumentsOf(type: ts.Type): readonly ts.Type[] {
    if (!isReference(type)) return type.aliasTypeArguments ?? []
    return this.#checker.getTypeArguments(type).slice(0, type.target.typeParameters?.length ?? 0)
  }

  #isLibrary(type: ts.Type): boolean {
    return genericOf(type).isClassOrInterface() && !type.getSymbol()?.declarations?.some(this.#isOwn)
  }

  /** Whether only the package creates objects of this type. Plain data is no handle, even if it has the name of one. */
  #isHandle(type: ts.Type): boolean {
    if (!type.getProperties().some((member) => isPrivate(member) || member.flags & ts.SymbolFlags.Method)) return false
    return partsOf(type).some((part) => genericOf(part).isClass() || this.#isHandleName(nameOf(part) ?? ''))
  }

  #keyOf(source: object, target: object, direction: Direction): string {
    for (const each of [source, target]) if (!this.#ids.has(each)) this.#ids.set(each, this.#ids.size)
    return `${this.#ids.get(source)} ${this.#ids.get(target)} ${direction}`
  }
}
