/**
 * Follows the third argument of `reduce` through `bind`, wrappers and helpers, so that the checks in mistakes.ts see
 * the code that receives it.
 *
 * Invariant: no function is called to find out what it does, because it may have state or side effects.
 */
import { parametersOf, type Receiver } from '../api/mistakes.js'
import { internalsOf } from './function-internals.js'

type Callee = readonly [callee: unknown, thisValue: unknown, boundArguments?: number]

const maxFunctions = 16

/** Returns the functions that get the third argument, beginning with `reduce` itself. */
export function receiversOf(job: { readonly reduce: unknown }): Receiver[] {
  const receivers: Receiver[] = []
  const callees = new Map<unknown, Callee>([[job.reduce, [job.reduce, job]]])
  for (const [callee, thisValue, boundArguments = 0] of callees.values()) {
    const code = sourceOf(callee, boundArguments)
    const call = forwardingCallIn(code)
    const paths = call ? [...code.matchAll(call)].map(([, path]) => path!.split('.')) : []
    const next = code.endsWith('[native code] }') ? targetOf(callee, thisValue) : resolve(callee, thisValue, paths)
    for (const each of next)
      if (typeof each[0] === 'function' && callees.size < maxFunctions) callees.set(each[0], each)
    const isFollowed = call && next.every(([each]) => callees.has(each))
    receivers.push({ code, unfollowed: isFollowed ? code.replace(call, '') : code })
  }
  return receivers
}

/** Returns a function's source without its bound parameters, or nothing if those are not plain names. */
function sourceOf(callee: unknown, boundArguments: number): string {
  const code = Function.prototype.toString.call(callee).replace(/\bReflect(?:\.a|A)pply\(([\w$.]+),/g, '$1.apply(')
  if (boundArguments === 0) return code
  const bound = new RegExp(`^[\\w\\s]*\\((?:\\s*\\w+\\s*,){${boundArguments}}`)
  return bound.test(code) ? code.replace(bound, '(') : ''
}

/** Matches a call that gets the function's third argument in the same position, and captures the callee. */
function forwardingCallIn(code: string): RegExp | undefined {
  const [, , third] = parametersOf(code)
  const argument = '(?:[^,()]|\\([^()]*\\))+,\\s*'
  const forms = third ? [`(?:\\.call\\(${argument}|\\()${argument}${argument}${third}\\)`] : []
  const all = /^[\w\s]*\(\s*\.\.\.(\w+)/.exec(code)?.[1] ?? /(\w+)(?:\[\w+\])?\s*=\s*arguments\b/.exec(code)?.[1]
  if (all !== undefined || /\barguments\b/.test(code))
    forms.push(
      `(?:\\.apply\\(${argument}|(?:\\.call\\(${argument}|\\()\\.\\.\\.)(?:${all ?? 'arguments'}|arguments)\\)`,
    )
  if (forms.length === 0) return undefined
  // A list of parameters looks like a call, but a body follows it.
  return new RegExp(`(?<![\\w$.])([\\w$.]+?)(?:${forms.join('|')})(?!\\s*(?:\\{|=>))`, 'g')
}

function targetOf(callee: unknown, thisValue: unknown): Callee[] {
  const slots = internalsOf(callee, ['[[TargetFunction]]', '[[BoundThis]]', '[[BoundArgs]]', '[[Target]]'])
  if (slots.has('[[Target]]')) return [[slots.get('[[Target]]'), thisValue]]
  const bound = (slots.get('[[BoundArgs]]') ?? []) as unknown[]
  return [[slots.get('[[TargetFunction]]'), slots.get('[[BoundThis]]'), bound.length]]
}

function resolve(caller: unknown, thisValue: unknown, paths: readonly string[][]): Callee[] {
  if (paths.length === 0) return []
  const variables = internalsOf(
    caller,
    paths.map(([root]) => root!),
  ).set('this', thisValue)
  return paths.map(([root, ...names]) =>
    names.reduce<Callee>(([owner], name) => [dataProperty(owner, name), owner], [variables.get(root!), thisValue]),
  )
}

/** Reads a property without running a getter. */
function dataProperty(owner: unknown, name: string): unknown {
  if (owner == null) return undefined
  const own = Object.getOwnPropertyDescriptor(owner, name)
  return own ? own.value : dataProperty(Object.getPrototypeOf(owner), name)
}
