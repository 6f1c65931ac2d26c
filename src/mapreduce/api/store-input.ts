/**
 * `fromKv` describes keys of the store as the input of a job: a view, a range, or several of them.
 *
 * Invariants:
 * 1. The sources of an input are disjoint and in key order, so a key has one source and the input has one order.
 * 2. A prefix alone has a form of its own, `kv`, which is also how the records of jobs store it.
 */

import { toBytes } from '../../base/bytes.js'
import { InvalidArgumentError } from '../../base/errors.js'
import { describe } from '../../base/options/messages.js'
import { isObject } from '../../base/options/option-kinds.js'
import { checkSurplus, noOptions, takeOptions } from '../../base/options/options.js'
import { rangeOf } from '../../kv/calls/ranges.js'
import type { KeyLike, ScanOptions } from '../../kv/kv.js'
import { declarationOf, type ViewDeclaration } from '../../view/declaration.js'
import type { ViewRange } from '../../view/view.js'
import type { JobInput, KeySource } from './input.js'
import { limits } from './limits.js'
import { jobShapes } from './option-shapes.js'
import { type AnyView, type KeyOfView, signatureOf } from './views.js'

/** The option that all forms of `fromKv` have. */
export interface InputSnapshotOptions {
  /**
   * Reads the whole input at one point in time. With false, a task may see either value of a key that is written while
   * the job runs. Default: true.
   */
  readonly snapshot?: boolean | undefined
}

/** A range of the store for `fromKv`. Set `prefix` or at least one bound. */
export interface FromKvOptions
  extends InputSnapshotOptions,
    Pick<ScanOptions, 'prefix' | 'gt' | 'gte' | 'lt' | 'lte'> {}

/**
 * Reads a view, or a range of it, at one point in time. Each entry is one record, with its decoded `key` and `value`.
 *
 * If the view has a schema or a custom codec, the job must declare it in `reads`, or it fails with `INVALID_JOB`.
 *
 * @throws InvalidArgumentError if an option is invalid.
 * @example
 * const orders = store.kv.view<{ total: number }>('orders/').withKeyParts<[placed: Date, id: string]>()
 * const input = fromKv(orders, { gte: [new Date('2026-05-01')], lt: [new Date('2026-05-02')] })
 */
export function fromKv<Source extends AnyView>(
  view: Source,
  options?: ViewRange<KeyOfView<Source>> & InputSnapshotOptions,
): JobInput
/**
 * Reads up to 16 views or results of `fromKv` together, as for a join. Each record has its input's name as `source`.
 *
 * @throws InvalidArgumentError if two of them overlap.
 * @example
 * const input = fromKv({ orders: fromKv(kv.view('orders/'), { prefix: '2026-' }), customers: kv.view('customers/') })
 */
export function fromKv(inputs: Readonly<Record<string, AnyView | JobInput>>, options?: InputSnapshotOptions): JobInput
/**
 * Reads a range of the store at one point in time, without decoding it. Each key and its value is one record. If the
 * prefix is that of an output of `toKv({ prefix })`, each pair of that output is one.
 *
 * The job's `input` can divide a value into several records, which all have its whole key. `'lines'` and `'csv'` divide
 * its text, also in a view. `'json'` divides JSON Lines, and reads an array as one record. `'auto'` divides JSON Lines,
 * and CSV whose key ends in `.csv` or `.tsv`. With `'auto'`, other CSV and an array of objects are bad records.
 *
 * @throws InvalidArgumentError if there is neither a prefix nor a bound.
 * @example
 * await store.kv.put('docs/1', 'to be or not to be')
 * const job = store.mapReduce({ job: 'word-count', input: fromKv({ prefix: 'docs/' }), output: toArray() })
 * console.log((await job.result()).output.pairs.length) // 4
 */
export function fromKv(options: FromKvOptions): JobInput
export function fromKv(input: object, options: ViewRange<unknown> & InputSnapshotOptions = noOptions): JobInput {
  checkSurplus('fromKv', 2, arguments)
  const view = declarationOf(input)
  if (view !== undefined) return fromView(view, options)
  if (!isObject(input))
    throw new InvalidArgumentError(`fromKv needs a view, or a range such as \`{ prefix }\`, got ${describe(input)}`)
  const isSeveral = !('prefix' in input) && Object.values(input).some(isStoreInput)
  if (isSeveral) return fromSeveral(input, options)
  if (options !== noOptions) throw new InvalidArgumentError('fromKv takes the options of a range in its first argument')
  return fromRange(input as FromKvOptions)
}

function fromView(view: ViewDeclaration, options: ViewRange<unknown> & InputSnapshotOptions): JobInput {
  const { snapshot, ...range } = takeOptions(jobShapes.fromView, options)
  const source = {
    ...sourceOf(view.format.withPrefix(range), view.format.prefix),
    store: view.kv,
    checkBounds: view.boundsCheck(range, { deletes: false }),
    view: signatureOf(view, 'reads'),
  }
  return { kind: 'ranges', sources: [source], snapshot }
}

function fromRange(options: FromKvOptions): JobInput {
  const { snapshot, prefix, ...bounds } = takeOptions(jobShapes.fromKv, options)
  const hasBounds = Object.values(bounds).some((bound) => bound !== undefined)
  if (prefix === undefined && !hasBounds)
    throw new InvalidArgumentError('fromKv needs a view, or a range with a `prefix` or a bound')
  if (prefix !== undefined && !hasBounds && snapshot === undefined) return { kind: 'kv', prefix }
  return { kind: 'ranges', sources: [sourceOf({ ...bounds, prefix: prefix ?? '' })], snapshot }
}

function fromSeveral(inputs: object, options: InputSnapshotOptions): JobInput {
  const { snapshot } = takeOptions(jobShapes.fromSeveral, options)
  const sources = Object.entries(inputs).map(([name, input]) => namedSource(name, input, snapshot))
  if (sources.length > limits.maxSources || sources.some(({ name }) => name!.length > limits.maxNameLength))
    throw new InvalidArgumentError(
      `fromKv takes up to ${limits.maxSources} inputs, with names of up to ${limits.maxNameLength} characters`,
    )
  requireDisjoint(sources)
  return { kind: 'ranges', sources: sources.sort((left, right) => Buffer.compare(left.from, right.from)), snapshot }
}

/** Returns the single range of one of several inputs. `snapshot` is the option of the whole input. */
function namedSource(name: string, given: unknown, snapshot: boolean | undefined): KeySource {
  const input = declarationOf(given) ? fromKv(given as AnyView) : (given as JobInput)
  const [source, further] = isStoreInput(input) ? sourcesOf(input) : []
  if (source === undefined || further !== undefined)
    throw new InvalidArgumentError(`Expected \`${name}\` to be a view, or one range of fromKv, got ${describe(given)}`)
  if (input.kind === 'ranges' && input.snapshot !== undefined && input.snapshot !== (snapshot ?? true))
    throw new InvalidArgumentError('`snapshot` applies to the whole input: pass it to the outer fromKv')
  return { ...source, name }
}

function requireDisjoint(sources: readonly KeySource[]): void {
  for (const source of sources) {
    const other = sources.find((each) => each !== source && overlap(each, source))
    if (other !== undefined)
      throw new InvalidArgumentError(
        `The inputs \`${source.name}\` and \`${other.name}\` overlap: read those keys once, and use each record twice`,
      )
  }
}

/** Whether ignoring an argument would lose an option. `Array.map` passes an index, and a wrapper may pass `{}`. */
export function setsOptions(argument: unknown): boolean {
  return isObject(argument) && Object.values(argument).some((value) => value !== undefined)
}

function isStoreInput(value: unknown): boolean {
  return declarationOf(value) !== undefined || ['kv', 'ranges'].includes((value as JobInput)?.kind)
}

export function sourceOf(range: FromKvOptions, prefix: KeyLike = range.prefix ?? ''): KeySource {
  const { gte, lt } = rangeOf(range)
  return { name: undefined, prefix: toBytes(prefix), from: gte, to: lt ?? undefined, view: undefined }
}

/** Returns the ranges of the store that an input reads. */
export function sourcesOf(input: JobInput): readonly KeySource[] {
  return input.kind === 'ranges' ? input.sources : input.kind === 'kv' ? [sourceOf({ prefix: input.prefix })] : []
}

/** Returns the prefix of an input that reads all keys with one prefix, and without a view. */
export function wholePrefixOf(input: JobInput): Uint8Array | undefined {
  const [source] = sourcesOf(input)
  if (source === undefined || source.name !== undefined || source.view !== undefined) return undefined
  const { from, to } = sourceOf({ prefix: source.prefix })
  const isWhole =
    Buffer.compare(from, source.from) === 0 &&
    (to && source.to ? Buffer.compare(to, source.to) === 0 : to === source.to)
  return isWhole ? source.prefix : undefined
}

/** Whether some key lies in all of the ranges. */
export function overlap(...ranges: readonly Pick<KeySource, 'from' | 'to'>[]): boolean {
  return ranges.every(({ from }) => ranges.every(({ to }) => to === undefined || Buffer.compare(from, to) < 0))
}

export function readsSnapshot(input: JobInput): boolean {
  return input.kind === 'kv' || (input.kind === 'ranges' && input.snapshot !== false)
}
