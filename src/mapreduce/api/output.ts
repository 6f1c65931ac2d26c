/**
 * Where a job's output goes, as the caller says it, and the interface behind which it is written: a sink.
 *
 * Invariants of every sink:
 * 1. It gets each part whole and checked, as a file, at most once successfully.
 * 2. Nothing is visible before `commit`, and `commit` makes all of it visible at once or nothing.
 * 3. After `abort` nothing of the job is left.
 */
import { toBytes } from '../../base/bytes.js'
import { InvalidArgumentError } from '../../base/errors.js'
import { noOptions, optionTable, takeOptions } from '../../base/options/options.js'
import type { KeyLike } from '../../engine/kv/kv.js'
import type { JobKey } from './job.js'

export interface FolderOutput {
  readonly kind: 'folder'
  readonly path: string
  readonly overwrite: boolean
  readonly format?: FolderFormat | undefined
}

/**
 * How pairs stand in files, when the job has no `format` of its own. Each is a line: the key, a space and the value
 * (`text`); the same with a tab between, and tabs, line ends and backslashes within as `\\t`, `\\n`, `\\r` and `\\\\`
 * (`tsv`); or `{"key":…,"value":…}` (`json`). Values that are no text are written as JSON.
 */
export type FolderFormat = 'text' | 'tsv' | 'json'

export interface KvOutput {
  readonly kind: 'kv'
  readonly prefix: KeyLike
  readonly overwrite: boolean
}

export interface ArrayOutput<Key extends JobKey = JobKey, Value = unknown> {
  readonly kind: 'array'
  readonly maxBytes: number
  /** For the compiler alone: what the pairs are. */
  readonly pair?: readonly [Key, Value]
}

export type JobOutput = FolderOutput | KvOutput | ArrayOutput

/**
 * A folder that appears whole when the job has succeeded: `part-00000` and so on, and `_SUCCESS`, a JSON manifest with
 * the size, pairs and CRC-32 of each part. Within a part `reduce` gets its keys in byte order, and pairs stand in the
 * order in which it returns or emits them: it is byte order too, unless `reduce` emits other keys. The folder must not
 * exist yet, or be empty, unless `overwrite`. With the default `format`, a key that has a space cannot be read back.
 */
export function toFolder(
  path: string,
  options: { readonly overwrite?: boolean; readonly format?: FolderFormat } = noOptions,
): FolderOutput {
  if (typeof path !== 'string' || path === '') throw new InvalidArgumentError('toFolder needs a path')
  const { overwrite = false, format = 'text' } = takeOptions(optionTable.toFolder, options)
  if (!['text', 'tsv', 'json'].includes(format))
    throw new InvalidArgumentError(`format must be text, tsv or json, not ${format}`)
  return { kind: 'folder', path, overwrite, format }
}

/**
 * Keys of the store, read with `openOutput`: made visible by a single conditional write when the job has succeeded. All
 * keys that begin with the prefix belong to the output. One job at a time writes to a prefix. A key that the job emits
 * twice has the later value.
 */
export function toKv(options: { readonly prefix: KeyLike; readonly overwrite?: boolean }): KvOutput {
  const { prefix, overwrite = false } = takeOptions(optionTable.toKv, options)
  if (toBytes(prefix).length === 0) throw new InvalidArgumentError('toKv needs a prefix of its own')
  return { kind: 'kv', prefix, overwrite }
}

/**
 * All pairs in the result, part after part. The job fails when they take more than `maxBytes` as MessagePack. Default
 * 64 MiB. `toArray<string, number>()` says what the pairs are.
 */
export function toArray<Key extends JobKey = JobKey, Value = unknown>(
  options: { readonly maxBytes?: number } = noOptions,
): ArrayOutput<Key, Value> {
  const { maxBytes = 64 * 1024 * 1024 } = takeOptions(optionTable.toArray, options)
  if (!Number.isSafeInteger(maxBytes) || maxBytes < 0)
    throw new InvalidArgumentError(`maxBytes must be a whole number from 0 on, not ${maxBytes}`)
  return { kind: 'array', maxBytes }
}

/** What a part turned out to be. */
export interface PartInfo {
  readonly bytes: number
  readonly pairs: number
  /** CRC-32. */
  readonly checksum: number
}

/** A file of the folder output, as its manifest tells of it. */
export interface OutputFile extends PartInfo {
  readonly name: string
}

export interface FolderResult {
  readonly kind: 'folder'
  readonly path: string
  readonly files: readonly OutputFile[]
}

export interface KvResult {
  readonly kind: 'kv'
  /** Names this output among those that the prefix has had. */
  readonly generation: string
  /** The fencing token that its commit record holds. */
  readonly fence: number
  readonly pairs: number
}

export interface ArrayResult<Key extends JobKey = JobKey, Value = unknown> {
  readonly kind: 'array'
  readonly pairs: readonly (readonly [Key, Value])[]
}

export type OutputResult = FolderResult | KvResult | ArrayResult

/** The result that an output has. */
export type ResultOf<Output extends JobOutput> = Output extends FolderOutput
  ? FolderResult
  : Output extends KvOutput
    ? KvResult
    : Output extends ArrayOutput<infer Key, infer Value>
      ? ArrayResult<Key, Value>
      : never

export type { Sink } from '../output/sink.js' // TEMP
