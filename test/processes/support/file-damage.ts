/**
 * Finds live data in the files of a node's directory, and flips bits in it as a failing disk does.
 *
 * Invariants:
 * 1. A target is part of a table that LevelDB's MANIFEST lists, or of a log record that its group still needs.
 * 2. Files are changed in place, so a node that has one open or mapped sees the change.
 */
import { open, readdir, readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { ClassicLevel } from 'classic-level'
import { Reader } from '../../../src/base/codec.js'
import { tableName } from '../../../src/engine/storage/leveldb/file-names.js'
import { Level } from '../../../src/engine/storage/leveldb/level.js'
import { readManifest } from '../../../src/engine/storage/leveldb/manifest.js'
import { bytesOf, findFrames, isIntact, RecordKind, saltBytes } from '../../../src/engine/storage/log/frames.js'
import { decodeRunEntries, decodeState, type GroupState } from '../../../src/engine/storage/log/log-records.js'
import type { SeededRandom } from '../../../src/testing/seeded-random.js'

/** The bytes of a file from `start` up to, but not including, `end`. */
export interface Target {
  readonly path: string
  readonly start: number
  readonly end: number
}

export interface Table {
  readonly path: string
  readonly bytes: Buffer
}

export interface LogRecord extends Target {
  readonly group: number
  readonly lastIndex: number
}

const footerBytes = 48
/** Each block of a table is followed by its compression type and its checksum. */
const blockTrailerBytes = 5
const filterName = 'filter.leveldb.BuiltinBloomFilter2'

/** Makes LevelDB convert its write-ahead log into a table, which it does whenever it is opened. */
export async function writeTables(database: string): Promise<void> {
  const level = new ClassicLevel(database, { createIfMissing: false })
  await level.open()
  await level.close()
}

/** Tries to compact a closed LevelDB. The stock binary would copy damaged records into tables with valid checksums. */
export async function compactTables(database: string): Promise<void> {
  const level = await Level.open(database, { cacheSize: 1 << 20, writeBufferSize: 1 << 20 })
  await level.compactRange(Buffer.of(0), Buffer.of(255))
  await level.close()
}

/** Returns the paths of the tables that make up a LevelDB. */
export async function liveTables(database: string): Promise<string[]> {
  return [...(await readManifest(database)).tables.keys()].map((number) => join(database, tableName(number)))
}

export async function readTables(database: string): Promise<Table[]> {
  return Promise.all((await liveTables(database)).map(async (path) => ({ path, bytes: await readFile(path) })))
}

/** Finds each occurrence of a string. A random string stays in one piece even in a compressed block. */
export function occurrencesOf({ path, bytes }: Table, text: string): Target[] {
  const found: Target[] = []
  for (let start = bytes.indexOf(text); start >= 0; start = bytes.indexOf(text, start + 1))
    found.push({ path, start, end: start + text.length })
  return found
}

/** Locates the index block, which points to the data blocks, and the filter block, which holds their Bloom filters. */
export function metaBlocksOf({ path, bytes }: Table): { readonly index: Target; readonly filter: Target } {
  const readHandle = (reader: Reader): Target => {
    const start = reader.varint()
    return { path, start, end: start + reader.varint() + blockTrailerBytes }
  }
  const footer = new Reader(bytes, bytes.length - footerBytes)
  const metaIndex = readHandle(footer)
  const filter = readHandle(new Reader(bytes, bytes.indexOf(filterName, metaIndex.start) + filterName.length))
  return { index: readHandle(footer), filter }
}

/** Finds the records of the Raft log whose entries are neither compacted nor truncated, in the order of writing. */
export async function liveLogRecords(log: string): Promise<LogRecord[]> {
  const paths = (await readdir(log)).filter((name) => name.startsWith('segment-')).map((name) => join(log, name))
  const files = await Promise.all(paths.map(async (path) => ({ path, bytes: await readFile(path) })))
  const records = files
    .flatMap(({ path, bytes }) =>
      findFrames(bytes, bytes.subarray(0, saltBytes)).flatMap(({ segment, directory }) =>
        (directory?.records ?? [])
          .filter((record) => isIntact(bytes, record))
          .map((record) => ({ ...record, path, segment, content: bytesOf(bytes, record) })),
      ),
    )
    .sort((a, b) => a.segment - b.segment)
  const states = new Map<number, GroupState>()
  for (const { group, kind, content } of records) if (kind === RecordKind.state) states.set(group, decodeState(content))
  return records.flatMap(({ path, group, kind, content, offset, bytes }) => {
    const state = states.get(group)
    if (kind !== RecordKind.entries || state?.kind !== 'log') return []
    const { run, entries } = decodeRunEntries(content)
    const lastIndex = entries.at(-1)!.index
    const isLive = run === state.runs.at(-1)?.id && lastIndex > state.base.index
    return isLive ? [{ path, start: offset, end: offset + bytes, group, lastIndex }] : []
  })
}

/** Flips one random bit of the target, and returns a description of it. */
export async function flipBit({ path, start, end }: Target, random: SeededRandom): Promise<string> {
  const offset = random.integer(start, end - 1)
  const bit = random.integer(0, 7)
  const file = await open(path, 'r+')
  try {
    const byte = Buffer.alloc(1)
    await file.read(byte, 0, 1, offset)
    byte[0]! ^= 1 << bit
    await file.write(byte, 0, 1, offset)
  } finally {
    await file.close()
  }
  return `bit ${bit} of byte ${offset} in ${path}`
}
