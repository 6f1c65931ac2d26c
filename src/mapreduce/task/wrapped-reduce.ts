/**
 * Follows the third argument of `reduce` through `bind`, wrappers and helpers, so that reduce-mistakes.ts sees
 * the code that receives it.
 *
 * Invariant: no function is called to find out what it does, because it may have state or side effects.
 */
import type { Receiver } from '../api/reduce-mistakes.js'
import { codeOf, parametersOf, restParameterOf } from '../api/source-text.js'
import { internalsOf } from './function-internals.js'

/** `position` is the index of the parameter that gets the argument. */
type Callee = readonly [callee: unknown, thisValue: unknown, position: number]

const maxFunctions = 16
/** The pattern of one argument of a call, with its comma. */
const argument = '(?:[^,()[\\]{}]|\\((?:[^()]|\\([^()]*\\))*\\)|\\[(?:[^[\\]]|\\[[^[\\]]*\\])*\\]|\\{[^{}]*\\})+,'

/** Returns the functions that get the third argument, beginning with `reduce` itself. */
export function receiversOf(job: { readonly reduce: unknown }): Receiver[] {
  const receivers: Receiver[] = []
  const callees = new Map<unknown, Callee>([[job.reduce, [job.reduce, job, 2]]])
  for (const caller of callees.values()) {
    const source = codeOf(Function.prototype.toString.call(caller[0]))
    const isNative = source.endsWith('[native code] }')
    const code = isNative ? '' : withThirdParameter(source, caller[2])
    const call = forwardingCallIn(code)
    const next = isNative ? [targetOf(caller)] : resolve(caller, call ? [...code.matchAll(call)] : [])
    for (const each of next)
      if (typeof each[0] === 'function' && callees.size < maxFunctions) callees.set(each[0], each)
    const isFollowed = next.every(([each]) => callees.has(each))
    // A copy of false would be true, so copying counts as a use of the context.
    const rest = call && isFollowed ? code.replace(call, '($<before>$<copy>') : code
    const isBranching = /[^?]\?[^.?]|\breturn\b[\s\S]*\breturn\b|\belse\b/.test(code) && next.length > 0
    const isOpaque = isNative && (!isFollowed || hasApplyTrap(caller[0]))
    receivers.push({ code, unfollowed: isOpaque ? opaque : rest, isBranching })
  }
  return receivers
}

/** Stands for code that cannot be read, and so may use the context. */
const opaque = '(key, values, context) => context'

/** Adds or removes leading parameters, so that the one at `position` is the third. */
function withThirdParameter(source: string, position: number): string {
  const code = source.replace(/\bReflect(?:\.a|A)pply\(([\w$.]+),/g, '$1.apply(')
  if (position === 2) return code
  const head = new RegExp(`^[\\w\\s]*\\((?:\\s*\\w+\\s*,){${Math.max(0, position - 2)}}(?!\\s*\\.\\.\\.)`)
  return head.test(code) ? code.replace(head, `(${'unused, '.repeat(Math.max(0, 2 - position))}`) : opaque
}

/** Matches a call up to the place where it gets the function's third argument, a copy of it, or all arguments. */
function forwardingCallIn(code: string): RegExp | undefined {
  const rest = restParameterOf(code) ?? /(\w+)(?:\[\w+\])?\s*=\s*arguments\b/.exec(code)?.[1]
  const name = parametersOf(code)[2]
  if (name === undefined && rest === undefined && !/\barguments\b/.test(code)) return undefined
  const all = `(?:${rest ?? 'arguments'}|arguments)`
  const third = name ?? `${all}\\[2\\]`
  const passed = `${third}|(?<copy>\\{\\s*\\.\\.\\.${third}\\b(?!\\.)[^{}]*\\})|(?<all>\\.\\.\\.${all}|(?<=\\.apply\\(${argument}\\s*)${all})`
  // A list of parameters looks like a call, but a body follows it.
  return new RegExp(
    `(?<![\\w$.#\\]])(?!(?:if|while)\\b)(?<path>[\\w$](?:[\\w$.#]|\\[[\\w'"-]+\\])*?)(?<method>\\.call|\\.apply)?\\((?<before>(?:${argument})*?)\\s*(?:${passed})(?=\\s*(?:,[^()]*)?\\)(?!\\s*(?:\\{|=>)))`,
    'g',
  )
}

const hasApplyTrap = (callee: unknown): boolean =>
  dataProperty(internalsOf(callee, ['[[Handler]]']).get('[[Handler]]'), 'apply') !== undefined

function targetOf([callee, thisValue, position]: Callee): Callee {
  const slots = internalsOf(callee, ['[[TargetFunction]]', '[[BoundThis]]', '[[BoundArgs]]', '[[Target]]'])
  if (slots.has('[[Target]]')) return [slots.get('[[Target]]'), thisValue, position]
  const bound = (slots.get('[[BoundArgs]]') ?? []) as unknown[]
  return [slots.get('[[TargetFunction]]'), slots.get('[[BoundThis]]'), position + bound.length]
}

function resolve([caller, thisValue]: Callee, calls: readonly RegExpMatchArray[]): Callee[] {
  if (calls.length === 0) return []
  const words = calls.flatMap(({ groups }) => groups!.path!.match(/[\w$]+/g)!)
  const variables = internalsOf(caller, words).set('this', thisValue).set('super', parentOf(caller, thisValue))
  const nameOf = (step: string): string => {
    const index = /^\[(.*)\]$/.exec(step)?.[1]
    if (index === undefined) return step
    const variable = variables.get(index)
    return typeof variable === 'string' ? variable : index.replace(/['"]/g, '')
  }
  return calls.map(({ groups }) => {
    const { path, method, before, all } = groups!
    const [root, ...names] = path!.split(/\.|(?=\[)/).map(nameOf)
    const position = (before!.match(new RegExp(argument, 'g'))?.length ?? 0) - (method ? 1 : 0) + (all ? 2 : 0)
    const isKnown = position >= 0 && !/(?:^|,)\s*\.\.\./.test(before!)
    return names.reduce<Callee>(
      ([owner], name) => [dataProperty(owner, name), root === 'super' ? thisValue : owner, position],
      [isKnown ? variables.get(root!) : undefined, thisValue, position],
    )
  })
}

/** Returns what `super` means in a method of the instance. */
function parentOf(method: unknown, instance: unknown): unknown {
  if (instance == null) return undefined
  const isOwner = Object.values(Object.getOwnPropertyDescriptors(instance)).some(({ value }) => value === method)
  return isOwner ? Object.getPrototypeOf(instance) : parentOf(method, Object.getPrototypeOf(instance))
}

/** Reads a property without running a getter. */
function dataProperty(owner: unknown, name: string): unknown {
  if (owner == null) return undefined
  if (name.startsWith('#')) return internalsOf(owner, [name]).get(name)
  const own = Object.getOwnPropertyDescriptor(owner, name)
  return own ? own.value : dataProperty(Object.getPrototypeOf(owner), name)
}
