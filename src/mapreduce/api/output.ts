/**
 * The outputs of a job as the caller describes them, and their results. The sinks in the output directory write them.
 */

import { toBytes } from '../../base/bytes.js'
import { InvalidArgumentError } from '../../base/errors.js'
import { checkSurplus, noOptions, takeOptions } from '../../base/options/options.js'
import type { KeyLike } from '../../kv/kv.js'
import { declarationOf, type ViewDeclaration } from '../../view/declaration.js'
import type { DeletedRange, ViewRange } from '../../view/view.js'
import type { KeySource } from './input.js'
import type { JobKey } from './job.js'
import { jobShapes } from './option-shapes.js'
import { overlap, setsOptions, sourceOf } from './store-input.js'
import { type AnyView, type KeyOfView, signatureOf, type ViewSignature } from './views.js'

/** An output to a directory, created by `toFolder`. */
export interface FolderOutput {
  /** Identifies the kind of output. */
  readonly kind: 'folder'
  /** The path of the directory. */
  readonly path: string
  /** Whether an existing output is replaced. */
  readonly overwrite: boolean
  /** The format of the files. */
  readonly format?: FolderFormat | undefined
}

/**
 * The format of output files when the job has no `format` function. Each pair is one line, and a value that is not a
 * string is written as JSON.
 * - `text`: the key, a space and the value.
 * - `tsv`: the key, a tab and the value. Tabs, line breaks and backslashes are escaped as `\t`, `\n`, `\r` and `\\`.
 * - `json`: `{"key":…,"value":…}`.
 * - `csv`: the key, a comma and the value, below the header `key,value` in each part. A cell that a spreadsheet would
 *   run as a formula gets a leading apostrophe, and so does such text after a semicolon, tab or line break within a
 *   cell. A job that has a `format` function fails with this format.
 *
 * A bigint is written as its digits, a date in ISO 8601, `-0` as `0`, and an instance of a class as its `toJSON` or its
 * fields. `Infinity` is refused, and so is half of a surrogate pair outside JSON. Bytes are written unchanged, but must
 * be UTF-8 for `json` and `csv`, and must be a `Buffer` within another value. The `text` of a record from `fromJob`
 * follows the same rules.
 *
 * The built-in job `aggregate` writes its own columns instead of a key and a value, and `tsv` in place of `text`.
 */
export type FolderFormat = 'text' | 'tsv' | 'json' | 'csv'

/** An output to the store, created by `toKv`. */
export interface KvOutput {
  /** Identifies the kind of output. */
  readonly kind: 'kv'
  /** The prefix of the output's keys in the store. */
  readonly prefix: KeyLike
  /** Whether an existing output is replaced. */
  readonly overwrite: boolean
  /** Whether an output without pairs may replace one that has pairs. */
  readonly allowEmpty?: boolean | undefined
}

/** The options of `toKv(view)`. */
export interface ToViewOptions {
  /** `merge` keeps the view's other keys, and `replace` deletes them. Required. */
  readonly mode: 'merge' | 'replace'
  /**
   * Lets `replace` delete keys although the job has no output. Without it, such a job fails with `OUTPUT_FAILED` and
   * leaves the view unchanged, because a wrong input is the usual cause. Default: false.
   */
  readonly allowEmpty?: boolean | undefined
}

/** An output to a view, created by `toKv`. */
export interface ViewOutput extends ToViewOptions {
  /** Identifies the kind of output. */
  readonly kind: 'view'
  /** The prefix of the view. */
  readonly prefix: Uint8Array
  /** The view's codec and indexes. */
  readonly view: ViewSignature
  /** The keys of the store that `replace` covers, if they are not the whole view. */
  readonly range?: Pick<KeySource, 'from' | 'to'> | undefined
  /** @internal Only the process that starts the job has it. */
  readonly declaration?: ViewDeclaration
  /** @internal Rejects if a bound of the caller's range has the wrong type. */
  readonly checkBounds?: ((signal: AbortSignal) => Promise<void>) | undefined
}

/** An output to an array, created by `toArray`. */
export interface ArrayOutput<Key extends JobKey = JobKey, Value = unknown> {
  /** Identifies the kind of output. */
  readonly kind: 'array'
  /** The maximum size of all pairs as MessagePack, in bytes. */
  readonly maxBytes: number
  /** Carries the type of the pairs for the compiler. It is never set. */
  readonly pair?: readonly [Key, Value]
}

/** The output of a job. Create it with `toFolder`, `toKv` or `toArray`. */
export type JobOutput = FolderOutput | KvOutput | ViewOutput | ArrayOutput

/**
 * Writes the output to a directory, which appears atomically when the job succeeds.
 *
 * The directory contains the files `part-00000`, `part-00001` and so on, and `_SUCCESS`, a JSON manifest with the size,
 * number of pairs and CRC-32 of each part. Within a part, `reduce` receives its keys in byte order, and pairs are
 * written in the order in which it returns or emits them. A part is therefore sorted unless `reduce` emits other keys.
 *
 * The directory must be empty or not exist, or the job fails with OutputExistsError. With `overwrite`, it may also hold
 * hidden files, which stay, and the output of an earlier job. Other files in that output move to `.NAME.JOB.old` beside
 * the directory, with a warning, and nothing deletes them there. The directory cannot have subdirectories or links, or
 * be the working directory. With the default `format`, `text`, a key that contains a space cannot be parsed back.
 *
 * The path may be an `s3://` URL. The names of the parts then end with the id of the run, and only those that `_SUCCESS`
 * lists count.
 *
 * @throws InvalidArgumentError if the path is empty or an option is invalid.
 * @example
 * const output = toFolder('counts', { format: 'tsv', overwrite: true })
 */
export function toFolder(
  path: string,
  options: {
    /** Replaces an existing output. Default: false. */
    readonly overwrite?: boolean | undefined
    /** The format of the files, unless the job has a `format` function. Default: `text`. */
    readonly format?: FolderFormat | undefined
  } = noOptions,
): FolderOutput {
  checkSurplus('toFolder', 2, arguments)
  if (typeof path !== 'string' || path === '' || path.includes('\0'))
    throw new InvalidArgumentError('toFolder needs the path of a directory, as a non-empty string')
  const { overwrite = false, format = 'text' } = takeOptions(jobShapes.toFolder, options)
  if (!['text', 'tsv', 'json', 'csv'].includes(format))
    throw new InvalidArgumentError(`\`format\` must be "text", "tsv", "json" or "csv", got "${format}"`)
  return { kind: 'folder', path, overwrite, format }
}

/**
 * Writes the output as ordinary keys of a view, with its codec and its indexes. The view is unchanged until the whole
 * output is computed and checked. It is then written in many transactions, and another node finishes that after a crash.
 * A permanent key that already has the right value is not written again.
 *
 * With a range as in `view.scan`, `replace` deletes only keys within it, and a key outside it fails the job.
 *
 * If the view has indexes, a schema or a custom codec, the job must declare it in `writes`, or it fails with
 * `INVALID_JOB`. It fails with `OUTPUT_FAILED` if it emits a key twice, would violate a unique index, or would only
 * delete keys without `allowEmpty`. It fails with OutputExistsError while another job writes the view.
 *
 * @throws InvalidArgumentError if `mode` is missing, if the view overlaps `quorate/`, or if `replace` has no range and the
 * view's prefix ends in a letter or digit.
 * @example
 * const words = store.kv.view<number>('frequencies/')
 * const output = toKv(words, { mode: 'replace' })
 * await store.mapReduce({ job: 'word-count', input: fromFiles('texts'), output }).result()
 * console.log((await words.get('whale'))?.value) // 1
 */
export function toKv<Target extends AnyView>(
  view: Target,
  options: ToViewOptions & DeletedRange<KeyOfView<Target>>,
): ViewOutput
/**
 * Writes the output to the store, from which `openOutput` reads it. A single conditional write makes the output visible
 * when the job succeeds.
 *
 * The output needs a prefix of its own. The job fails with OutputExistsError if the prefix has other keys, while another
 * job writes to it, or if it holds an output and `overwrite` is not set. It fails with `OUTPUT_FAILED` if it emits a key
 * twice.
 *
 * @throws InvalidArgumentError if the prefix is empty.
 * @example
 * await store.mapReduce({ job: 'word-count', input: fromFiles('texts'), output: toKv({ prefix: 'counts/' }) }).result()
 * const counts = await openOutput<number>(store.kv, 'counts/')
 */
export function toKv(options: {
  /** The prefix of the output's keys in the store. Required. */
  readonly prefix: KeyLike
  /** Replaces an existing output. Default: false. */
  readonly overwrite?: boolean | undefined
  /**
   * Lets an output without pairs replace one that has pairs. Without it, such a job fails with `OUTPUT_FAILED`, and the
   * earlier output stays. Default: false.
   */
  readonly allowEmpty?: boolean | undefined
}): KvOutput
export function toKv(
  options: Pick<KvOutput, 'prefix'> & { overwrite?: boolean | undefined; allowEmpty?: boolean | undefined },
  viewOptions?: ToViewOptions,
): KvOutput | ViewOutput {
  checkSurplus('toKv', 2, arguments)
  const declaration = declarationOf(options)
  if (declaration !== undefined) return toView(declaration, viewOptions ?? noOptions)
  if (viewOptions !== undefined) throw new InvalidArgumentError('toKv takes a second argument only after a view')
  const { prefix, overwrite = false, allowEmpty } = takeOptions(jobShapes.toKv, options)
  if (toBytes(prefix).length === 0)
    throw new InvalidArgumentError('toKv needs a non-empty prefix that is used only for this output')
  return { kind: 'kv', prefix, overwrite, ...(allowEmpty && { allowEmpty }) }
}

function toView(declaration: ViewDeclaration, options: Partial<ToViewOptions> & ViewRange<unknown>): ViewOutput {
  const { mode, allowEmpty, ...bounds } = takeOptions(jobShapes.toView, options)
  const { prefix } = declaration.format
  if (mode !== 'merge' && mode !== 'replace')
    throw new InvalidArgumentError(
      "toKv(view) needs `mode: 'merge'`, which keeps the view's other keys, or `mode: 'replace'`, which deletes them",
    )
  if ('quorate/'.startsWith(prefix) || prefix.startsWith('quorate/'))
    throw new InvalidArgumentError(`A job cannot write the view "${prefix}", which overlaps the store's own "quorate/"`)
  const view = signatureOf(declaration, 'writes')
  const output = {
    kind: 'view',
    prefix: toBytes(prefix),
    view,
    mode,
    ...(allowEmpty && { allowEmpty }),
    declaration,
  } as const
  if (mode === 'replace' && !setsOptions(bounds))
    declaration.format.checkWholeDeletion(`toKv(view, { mode: 'replace' })`)
  if (!setsOptions(bounds)) return output
  if (mode === 'merge')
    throw new InvalidArgumentError("A range says which keys are deleted, so it needs `mode: 'replace'`")
  const { from, to } = sourceOf(declaration.format.withPrefix(bounds))
  if (!overlap({ from, to })) throw new InvalidArgumentError('The range to replace is empty: check its bounds')
  return { ...output, range: { from, to }, checkBounds: declaration.boundsCheck(bounds, { deletes: true }) }
}

/**
 * Returns all pairs in the job's result, part by part. The type arguments declare the types of the keys and values.
 *
 * The job fails with `OUTPUT_FAILED` if the pairs take more than `maxBytes` as MessagePack. Default: 64 MiB.
 *
 * @example
 * const job = store.mapReduce({ job: 'word-count', input: fromFiles('texts'), output: toArray<string, number>() })
 * const counts = new Map((await job.result()).output.pairs)
 */
export function toArray<Key extends JobKey = JobKey, Value = unknown>(
  options: {
    /** The maximum size of all pairs as MessagePack, in bytes. Default: 64 MiB. */
    readonly maxBytes?: number | undefined
  } = noOptions,
): ArrayOutput<Key, Value> {
  checkSurplus('toArray', 1, arguments)
  const { maxBytes = 64 * 1024 * 1024 } = takeOptions(jobShapes.toArray, options)
  if (!Number.isSafeInteger(maxBytes) || maxBytes < 0)
    throw new InvalidArgumentError(`maxBytes must be a non-negative integer, got ${maxBytes}`)
  return { kind: 'array', maxBytes }
}

/** The size and checksum of one finished part of the output. */
export interface PartInfo {
  /** The size of the part, in bytes. */
  readonly bytes: number
  /** The number of pairs in the part. */
  readonly pairs: number
  /** The CRC-32 of the part's bytes. */
  readonly checksum: number
}

/** One file in an output directory, as `_SUCCESS` lists it. */
export interface OutputFile extends PartInfo {
  /** The name of the file, such as `part-00000`. */
  readonly name: string
}

/** The result of `toFolder`: the absolute path of the directory, and its part files. */
export interface FolderResult {
  /** Identifies the kind of output. */
  readonly kind: 'folder'
  /** The absolute path or the URL of the directory. */
  readonly path: string
  /** The part files, in order. */
  readonly files: readonly OutputFile[]
}

/** The result of `toKv`. Read the pairs with `openOutput`. */
export interface KvResult {
  /** Identifies the kind of output. */
  readonly kind: 'kv'
  /** Identifies this output among all outputs that have been written to the prefix. */
  readonly generation: string
  /** The fencing token of the output, which is greater than that of every earlier job at this prefix. */
  readonly fence: number
  /** The number of pairs in the output. */
  readonly pairs: number
}

/** The result of `toKv(view)`. */
export interface ViewResult {
  /** Identifies the kind of output. */
  readonly kind: 'view'
  /** The number of pairs in the output, including those that the view already had. */
  readonly pairs: number
}

/** The result of `toArray`. */
export interface ArrayResult<Key extends JobKey = JobKey, Value = unknown> {
  /** Identifies the kind of output. */
  readonly kind: 'array'
  /** The keys and values that the job produced, part by part. */
  readonly pairs: readonly (readonly [Key, Value])[]
}

export type OutputResult = FolderResult | KvResult | ViewResult | ArrayResult

/** The type of the result that belongs to a type of output. */
export type ResultOf<Output extends JobOutput> = Output extends FolderOutput
  ? FolderResult
  : Output extends KvOutput
    ? KvResult
    : Output extends ArrayOutput<infer Key, infer Value>
      ? ArrayResult<Key, Value>
      : ViewResult
