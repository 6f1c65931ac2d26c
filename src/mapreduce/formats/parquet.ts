/**
 * Reads the rows of a Parquet file, or of a piece of one, by assembling its columns into objects.
 *
 * Invariants:
 * 1. Rows are assembled one at a time, so memory does not depend on the number of rows in a row group.
 * 2. A column that is not among the requested fields is not decoded, unless the file lacks one of those fields.
 * 3. A column of the file takes precedence over a directory of the same name.
 */
import type { Buffer } from 'node:buffer'
import { parquetSchema, type SchemaTree } from 'hyparquet'
import { InvalidArgumentError } from '../../base/errors.js'
import { ColumnCursor } from './parquet-column.js'
import { type GroupLayout, openPiece } from './parquet-layout.js'
import { converterOf, toJson } from './parquet-values.js'
import { partitionColumns } from './partition-columns.js'

export interface ParquetOptions {
  /** The top-level fields that the job reads. Undefined means all of them. */
  readonly fields?: readonly string[] | undefined
  readonly exactNumbers?: boolean | undefined
  /** Receives each warning once, after the row that caused it has been assembled. */
  readonly warn: (text: string) => void
}

type Row = Record<string, unknown>
/** Returns the next value of a field, and moves the cursors of the columns below it. */
type Read = () => unknown

export class ParquetRows {
  /** The number in the file of the row that is being read, starting at 1. It is 0 before the first row. */
  number = 0
  /** The row that was read last. Undefined while a row is being assembled. */
  row: Row | undefined
  readonly #path: string
  readonly #content: Buffer
  readonly #options: ParquetOptions
  readonly #warnings = new Set<string>()
  readonly #pendingWarnings: string[] = []

  constructor(path: string, content: Buffer, options: ParquetOptions) {
    this.#path = path
    this.#content = content
    this.#options = options
  }

  /** @throws InvalidArgumentError `INVALID_RECORD` if the file is not Parquet, or is truncated, corrupt or encrypted */
  *[Symbol.iterator](): Generator<Row> {
    const { fields, warn, exactNumbers = false } = this.#options
    if (this.#content.length === 0) return warn('the file is empty, which a complete Parquet file never is')
    const { schema, groups, data, start } = openPiece(this.#content)
    const root = parquetSchema({ schema })
    const names = new Set(root.children.map(nameOf))
    if (names.size < root.children.length) {
      const repeated = root.children.map(nameOf).find((name) => !names.delete(name))
      throw new InvalidArgumentError(`the file has two columns named ${JSON.stringify(repeated)}`, 'INVALID_RECORD')
    }
    const constants = [...partitionColumns(this.#path)].filter(([name]) => !names.has(name))
    const hasAll = fields?.every((field) => names.has(field) || constants.some(([name]) => name === field))
    const selected = root.children.filter((field) => !hasAll || fields?.includes(nameOf(field)))
    const leaves = new Map(leavesOf(root).map((leaf, index) => [leaf, index]))
    const openColumn = ({ chunks }: GroupLayout, path: SchemaTree[]): ColumnCursor => {
      const leaf = path.at(-1) as SchemaTree
      const column = `the Parquet column ${JSON.stringify(leaf.path.join('.'))}`
      const chunk = chunks[leaves.get(leaf) as number]
      if (!chunk) throw new InvalidArgumentError(`${column} is encrypted: decrypt the file first`, 'INVALID_RECORD')
      const bytes = data.subarray(chunk.start - start, chunk.start - start + chunk.length)
      const convert = converterOf(leaf.element, { exactNumbers, warn: this.#warnerOf(column) })
      return new ColumnCursor(path, bytes, chunk.codec, convert)
    }
    for (const group of groups) {
      const assembler = new Assembler((path) => openColumn(group, path))
      const read = objectOf([
        ...selected.map((field) => [nameOf(field), assembler.field([root, field])] as const),
        ...constants.map(([name, value]) => [name, () => value] as const),
      ])
      for (let index = 1; index <= group.rows; index++) {
        this.number = group.rowsBefore + index
        this.row = undefined
        this.row = read()
        while (this.#pendingWarnings.length > 0) warn(this.#pendingWarnings.shift() as string)
        yield this.row
      }
      for (const cursor of assembler.cursors) cursor.end()
    }
  }

  #warnerOf(column: string): (problem: string) => void {
    let last: string | undefined
    return (problem) => {
      if (problem === last) return
      last = problem
      const text = `${column} ${problem}`
      if (!this.#warnings.has(text)) this.#pendingWarnings.push(text)
      this.#warnings.add(text)
    }
  }
}

/** Builds the functions that read the fields of one row group. A path leads from the root of the schema to a field. */
class Assembler {
  readonly cursors: ColumnCursor[] = []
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
      while (first.repetition === repetition) items.push(read())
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
