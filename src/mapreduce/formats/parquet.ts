/**
 * Reads the rows of a Parquet file, or of a piece of one, by assembling its columns into objects.
 *
 * Invariants:
 * 1. Rows are assembled one at a time, so memory does not depend on the number of rows in a row group.
 * 2. A column that is not among the requested fields is not decoded, unless the file lacks one of those fields.
 * 3. A column of the file takes precedence over a directory of the same name.
 */

import { Buffer } from 'node:buffer'
import { parquetSchema, type SchemaTree } from 'hyparquet'
import { InvalidArgumentError, messageOf } from '../../base/errors.js'
import type { InputRecord } from '../api/job.js'
import { findColumn, spelledAs } from './column-names.js'
import { type Entry, invalidRecord } from './entry.js'
import { ColumnCursor } from './parquet-column.js'
import { type GroupLayout, layoutOf } from './parquet-layout.js'
import { converterOf, toJson } from './parquet-values.js'
import { partitionColumns } from './partition-columns.js'
import { formatPosition } from './record-position.js'
import { heapExcess, usableHeapBytes } from './record-size.js'
import type { MapRecord } from './records.js'

type Row = Record<string, unknown>
/** Returns the next value of a field, and moves the cursors of the columns below it. */
type Read = () => unknown

export class RowRecord implements InputRecord {
  readonly key: string
  readonly keyBytes: Uint8Array
  /** The number of rows in the file before this one. */
  readonly offset: number
  readonly value: Row
  readonly #schema: SchemaTree

  constructor({ key, keyBytes }: Entry, offset: number, value: Row, schema: SchemaTree) {
    this.key = key
    this.keyBytes = keyBytes
    this.offset = offset
    this.value = value
    this.#schema = schema
  }

  /** Whether a field, such as `price` or `sizes.0`, is stored as a 32-bit float. */
  isFloat32(field: string): boolean {
    const path = `${findColumn(field, this.#schema.children.map(nameOf)) ?? field}.`
    const holder = (node: SchemaTree): SchemaTree =>
      node.children.filter((child) => path.startsWith(`${child.path.join('.')}.`)).map(holder)[0] ?? node
    return leavesOf(holder(this.#schema)).some(({ element }) => element.type === 'FLOAT')
  }

  get text(): string {
    return toJson(this.value)
  }

  get bytes(): Uint8Array {
    return Buffer.from(this.text)
  }
}

/**
 * Calls `map` for each row. `entry.text` is a range of row groups that `attachment` describes, or else a whole file.
 * @throws InvalidArgumentError `INVALID_RECORD` if the file is truncated, corrupt or encrypted
 */
export async function readParquet(entry: Entry, attachment: Buffer | undefined, map: MapRecord): Promise<void> {
  let offset: number | undefined
  let current: RowRecord | undefined
  entry.locate = (record = current) => {
    const before = record?.offset ?? offset
    const key = before === undefined ? entry.key : `${entry.key} (row ${before + 1})`
    return formatPosition({ key, text: record?.text ?? '' })
  }
  const { schema, groups, start } = layoutOf(entry.text, attachment)
  const root = parquetSchema({ schema })
  const { columns, constants } = selectFields(root, entry)
  const leaves = new Map(leavesOf(root).map((leaf, index) => [leaf, index]))
  const openColumn = ({ chunks }: GroupLayout, path: SchemaTree[]): ColumnCursor => {
    const leaf = path.at(-1) as SchemaTree
    const column = `the Parquet column ${JSON.stringify(leaf.path.join('.'))}`
    const chunk = chunks[leaves.get(leaf) as number]
    if (!chunk) throw invalidRecord(`${column} is encrypted: decrypt the file first`)
    const convert = converterOf(leaf.element, column)
    const bytes = entry.text.subarray(chunk.start - start, chunk.start - start + chunk.length)
    return new ColumnCursor(path, bytes, chunk.codec, convert)
  }
  for (const group of groups) {
    const assembler = new Assembler((path) => openColumn(group, path))
    const read = objectOf([
      ...columns.map(([name, column]) => [name, assembler.field([root, column])] as const),
      ...constants.map(([name, value]) => [name, () => value] as const),
    ])
    for (let index = 0; index < group.rows; index++) {
      offset = group.rowsBefore + index
      current = undefined
      assembler.listBytes = 0
      try {
        current = new RowRecord(entry, offset, read(), root)
      } catch (cause) {
        if (cause instanceof InvalidArgumentError) throw cause
        throw invalidRecord(`the row does not match the file's Parquet schema: ${messageOf(cause)}`, cause)
      }
      if (assembler.listBytes > usableHeapBytes) {
        current = undefined
        entry.reject(heapExcess('the row with its lists', assembler.listBytes)!)
        continue
      }
      entry.records++
      const pending = map(current)
      if (pending !== undefined) await pending
    }
    for (const cursor of assembler.cursors) cursor.end()
  }
}

/** Returns the columns to decode under the job's names for them, and the fields that the directories of the file add. */
function selectFields(root: SchemaTree, { key, options: { fields } }: Entry) {
  const names = new Set<string>()
  for (const name of root.children.map(nameOf)) {
    if (names.has(name)) throw invalidRecord(`the file has two columns named ${JSON.stringify(name)}: rename one`)
    names.add(name)
  }
  const directories = partitionColumns(key)
  const spelled = spelledAs(fields, [...names])
  const hasAll = fields?.every((field) => spelled.includes(field) || directories.has(field))
  return {
    columns: root.children
      .map((column, index) => [spelled[index]!, column] as const)
      .filter(([name]) => !hasAll || fields?.includes(name)),
    constants: [...directories].filter(([name]) => !spelled.includes(name)),
  }
}

/** Builds the functions that read the fields of one row group. A path leads from the root of the schema to a field. */
class Assembler {
  readonly cursors: ColumnCursor[] = []
  /** The estimated heap for the lists of the current row. Items beyond the usable heap are read and dropped. */
  listBytes = 0
  readonly #openColumn: (path: SchemaTree[]) => ColumnCursor

  constructor(openColumn: (path: SchemaTree[]) => ColumnCursor) {
    this.#openColumn = openColumn
  }

  /** Reads a field that may be null or repeated. `content` reads one occurrence of it. */
  field(path: SchemaTree[], content = (): Read => this.#content(path)): Read {
    const before = this.cursors.length
    const read = content()
    const cursors = this.cursors.slice(before)
    const [first] = cursors
    const kinds = path.slice(1).map(({ element }) => element.repetition_type)
    if (kinds.at(-1) === 'REQUIRED' || first === undefined) return read
    const definition = kinds.filter((kind) => kind !== 'REQUIRED').length
    const repetition = kinds.filter((kind) => kind === 'REPEATED').length
    const isAbsent = (): boolean => {
      if (first.definition >= definition) return false
      // DuckDB writes a slot for every element of a fixed-size array, even if the array is null.
      for (const cursor of cursors)
        do cursor.skip()
        while (cursor.repetition > repetition)
      return true
    }
    if (kinds.at(-1) !== 'REPEATED') return () => (isAbsent() ? null : read())
    return () => {
      if (isAbsent()) return []
      const items = [read()]
      while (first.repetition === repetition) {
        const item = read()
        // An array that grows is held twice while it is copied.
        this.listBytes += typeof item === 'object' && item !== null ? 44 + 8 * cursors.length : 20
        if (this.listBytes <= usableHeapBytes) items.push(item)
      }
      return items
    }
  }

  #content(path: SchemaTree[]): Read {
    const node = path.at(-1) as SchemaTree
    if (node.element.type !== undefined) {
      const cursor = this.#openColumn(path)
      this.cursors.push(cursor)
      return () => cursor.take()
    }
    const kind = node.element.logical_type?.type ?? node.element.converted_type
    const [repeated] = node.children
    if (node.children.length === 1 && repeated?.element.repetition_type === 'REPEATED') {
      const inner = [...path, repeated]
      const children = (): Read[] => repeated.children.map((child) => this.field([...inner, child]))
      if (kind === 'LIST') {
        // Old writers repeat the element itself, instead of a group around it. The format lists these signs of that.
        const isElement =
          repeated.children.length !== 1 ||
          repeated.children[0]?.element.repetition_type === 'REPEATED' ||
          ['array', `${nameOf(node)}_tuple`].includes(nameOf(repeated))
        return isElement ? this.field(inner) : this.field(inner, () => children()[0] as Read)
      }
      if (kind === 'MAP' || kind === 'MAP_KEY_VALUE') {
        const entries = this.field(inner, () => {
          const [key = () => null, value = () => null] = children()
          return () => [keyOf(key()), value()]
        })
        return () => Object.fromEntries(entries() as [string, unknown][])
      }
    }
    return objectOf(node.children.map((child) => [nameOf(child), this.field([...path, child])]))
  }
}

function objectOf(members: readonly (readonly [name: string, read: Read])[]): () => Row {
  // Copying a template gives all rows one shape, and makes `__proto__` an ordinary property.
  const template: Row = Object.fromEntries(members.map(([name]) => [name, null]))
  return () => {
    const object = { ...template }
    for (const member of members) object[member[0]] = member[1]()
    return object
  }
}

function keyOf(key: unknown): string {
  if (key instanceof Uint8Array) return toJson(key).slice(1, -1)
  return typeof key === 'object' ? toJson(key) : String(key)
}

function nameOf({ element }: SchemaTree): string {
  return element.name
}

function leavesOf(node: SchemaTree): SchemaTree[] {
  return node.element.type === undefined ? node.children.flatMap(leavesOf) : [node]
}
