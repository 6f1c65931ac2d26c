/**
 * StoredInput prepares the input of a converting schema for storage: with the defaults, and without the stripped
 * fields. A Standard Schema does not describe itself, so each change is a trial.
 *
 * Invariants:
 * 1. A supplied field is never changed. It is removed only if neither its absence nor its value affects the output, so
 *    a field that merely equals its default stays.
 * 2. The work is linear in the size of the value. The fields that the schema never reads take a single trial, and the
 *    search among the others has a budget.
 */
import { getOrCreate } from '../../../base/get-or-create.js'
import {
  type Fields,
  fieldOf,
  hasHiddenContent,
  isPlainObject,
  isSame,
  leavesOf,
  mapLeaves,
  textOfLeaf,
} from '../value-contents.js'
import { holds, type Validate } from './validation.js'

export interface InputReader {
  readonly validate: Validate
  /** Returns what a read would return if this form were stored. */
  readonly readBack: (form: unknown) => unknown
  /** Whether the library builds a new object from the fields that it checks, instead of passing its input on. */
  readonly copiesObjects: boolean
}

/** A position in the input, the output or both. The side that lacks it is undefined. */
interface Part {
  readonly parent: Part | undefined
  readonly name: string
  readonly input: unknown
  readonly output: unknown
  /** Present if the input is a plain object or an array. */
  children?: Part[]
  /** What the stored form has here. If it is `input`, that includes the changes of the children. */
  value: unknown
  /** Whether the schema has read it. */
  isRead: boolean
}

/** A search ends when it has made this many trials, and they have validated this many parts in all. */
const minTrials = 32
const minValidatedParts = 50_000

export class StoredInput {
  readonly #reader: InputReader
  /** The properties of all objects. The items of an array stay in place. */
  readonly #fields: Part[] = []
  readonly #root: Part
  #size = 0

  /** `input` is as the codec decodes it. */
  constructor(input: unknown, output: unknown, reader: InputReader) {
    this.#reader = reader
    this.#root = this.#partOf(undefined, '', input, output)
  }

  get form(): unknown {
    return formOf(this.#root)
  }

  #partOf(parent: Part | undefined, name: string, input: unknown, output: unknown): Part {
    const part: Part = { parent, name, input, output, value: input, isRead: false }
    this.#size++
    if (isPlainObject(parent?.input)) this.#fields.push(part)
    if (!isPlainObject(input) && !Array.isArray(input)) return part
    // The items of a filtered array cannot be matched.
    const isMatched = Array.isArray(input) ? input.length === fieldOf(output, 'length') : !Array.isArray(output)
    const other = isMatched && typeof output === 'object' ? output : null
    const names = new Set([...Object.keys(input as Fields), ...Object.keys(Array.isArray(input) ? {} : (other ?? {}))])
    part.children = [...names].map((each) => this.#partOf(part, each, fieldOf(input, each), fieldOf(other, each)))
    return part
  }

  /** Adds the defaults, which the schema would otherwise generate again at each read. */
  addDefaults(): void {
    const missing = this.#fields.filter(({ input, output }) => input === undefined && output !== undefined)
    if (missing.length === 0) return
    // A field that the schema does not read is no default, but is computed or renamed.
    for (const part of missing) part.value = part.output
    this.#markReadFields()
    for (const part of missing) part.value = undefined
    // Only the added fields are compared, because the other defaults may still differ.
    this.#search(
      missing.filter(({ isRead }) => isRead),
      (parts) =>
        this.#try(
          parts,
          ({ output }) => output,
          (read) => parts.every((part) => isSame(valueAt(read, part), part.output)),
        ),
    )
  }

  /** Removes the fields that the library ignores, and then those that a function of the schema discards. */
  strip(): void {
    const expected = this.#reader.readBack(this.form)
    const isUnchanged = (read: unknown) => isSame(read, expected)
    const remove = (parts: readonly Part[]) => this.#try(parts, () => undefined, isUnchanged)
    const isHidden = hasHiddenContent(expected)
    this.#markReadFields()
    const supplied = this.#fields.filter(({ input, parent }) => input !== undefined && parent!.isRead)
    // Hidden content may refer to any object of the input, except to one that the library has taken apart.
    const isLeftBehind = ({ parent }: Part) =>
      this.#reader.copiesObjects && parent!.children!.some(({ isRead }) => isRead)
    this.#search(
      supplied.filter((part) => !part.isRead && (!isHidden || isLeftBehind(part))),
      remove,
    )
    if (isHidden) return

    const mayBeMissing = missingLeavesTest(this.form, expected)
    const isSuspect = ({ isRead, input, output, children }: Part) =>
      isRead &&
      (children === undefined
        ? !isSame(input, output) && mayBeMissing(input)
        : output === undefined && children.length > 0 && leavesOf(input).every(([, leaf]) => mayBeMissing(leaf)))
    this.#search(supplied.filter(isSuspect), (parts) => {
      const isIrrelevant = this.#try(parts, ({ input }) => mapLeaves(input, otherLeaf), isUnchanged)
      return isIrrelevant && remove(parts)
    })
  }

  /** Validates a copy whose properties are accessors. Visiting the output reads those that the schema has passed on. */
  #markReadFields(): void {
    this.#root.isRead = true
    for (const part of this.#fields) part.isRead = false
    try {
      leavesOf(this.#reader.validate(observedFormOf(this.#root)))
    } catch {
      for (const part of this.#fields) part.isRead = true
    }
  }

  /** Changes as many fields as it can, by halving the sets of names for which `change` fails. */
  #search(fields: readonly Part[], change: (parts: readonly Part[]) => boolean): void {
    const maxTrials = Math.max(minTrials, minValidatedParts / this.#size)
    const sets = fields.length === 0 ? [] : [groupByName(fields)]
    for (let at = 0; at < sets.length && at < maxTrials; at++) {
      const set = sets[at]!
      if (change(set.flat()) || set.length === 1) continue
      sets.push(set.slice(0, set.length >> 1), set.slice(set.length >> 1))
    }
  }

  /** Gives parts other values. Unless the result is accepted, they return to their input. */
  #try(parts: readonly Part[], valueFor: (part: Part) => unknown, accepts: (read: unknown) => boolean): boolean {
    for (const part of parts) part.value = valueFor(part)
    if (holds(() => accepts(this.#reader.readBack(this.form)))) return true
    for (const part of parts) part.value = part.input
    return false
  }
}

/** A string or number that the output has as often as the input has only been moved, and needs no trial. */
function missingLeavesTest(input: unknown, output: unknown): (leaf: unknown) => boolean {
  const surplus = new Map<string, number>()
  const count = (text: string, change: number) => surplus.set(text, (surplus.get(text) ?? 0) + change)
  for (const [, leaf] of leavesOf(input)) count(textOfLeaf(leaf), 1)
  for (const [, leaf] of leavesOf(output)) count(textOfLeaf(leaf), -1)
  return (leaf) => typeof leaf === 'boolean' || (surplus.get(textOfLeaf(leaf)) ?? 1) > 0
}

/** Returns a very different value, of the same type if possible. */
function otherLeaf(leaf: unknown): unknown {
  if (typeof leaf === 'string') return leaf === '0' ? '1' : '0'
  return typeof leaf === 'boolean' ? !leaf : Number(leaf === 0)
}

function groupByName(parts: readonly Part[]): Part[][] {
  const groups = new Map<string, Part[]>()
  for (const part of parts) getOrCreate(groups, part.name, () => []).push(part)
  return [...groups.values()]
}

const valueAt = (value: unknown, { parent, name }: Part): unknown =>
  parent === undefined ? value : fieldOf(valueAt(value, parent), name)

const isPresent = ({ value }: Part): boolean => value !== undefined

function formOf({ value, input, children }: Part): unknown {
  if (children === undefined || value !== input) return value
  if (Array.isArray(input)) return children.map(formOf)
  return Object.fromEntries(children.filter(isPresent).map((child) => [child.name, formOf(child)]))
}

/** Like `formOf`, but the result sets `isRead` on each part that is read. */
function observedFormOf(part: Part): unknown {
  if (part.children === undefined || part.value !== part.input) return formOf(part)
  if (Array.isArray(part.input)) {
    for (const item of part.children) item.isRead = true
    return part.children.map(observedFormOf)
  }
  const object = {}
  for (const child of part.children.filter(isPresent)) {
    let value = observedFormOf(child)
    Object.defineProperty(object, child.name, {
      enumerable: true,
      configurable: true,
      get() {
        child.isRead = true
        return value
      },
      set(replacement) {
        value = replacement
      },
    })
  }
  return object
}
