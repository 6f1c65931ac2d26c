/**
 * Implements the Raft log's files as records of the log database. A node with a custom `openDatabase` uses it, because
 * such a node may have no directory on disk.
 *
 * Invariant: each operation is one synced batch. A block without a record, and the end of a short one, read as zeros.
 */

import { keyAfter } from '../../../base/bytes.js'
import { Reader, Writer } from '../../../base/codec.js'
import { type Database, readPage } from '../leveldb/database.js'
import { blockBytes, type LogFile, type LogFiles } from './log-files.js'

const KeyType = { size: 0x10, block: 0x11 } as const

const sizeKey = (id: number) => new Writer(5).u8(KeyType.size).u32(id).view()
const blockKey = (id: number, position: number) => new Writer(9).u8(KeyType.block).u32(id).u32(position).view()
const encodeSize = (bytes: number) => new Writer(4).u32(bytes).view()

function sizeOf(database: Database, id: number): number {
  const value = database.getSync(sizeKey(id))
  return value === undefined ? 0 : new Reader(value).u32()
}

export function databaseFiles(database: Database): LogFiles {
  return {
    list: async () => {
      const files = []
      for (let gte = sizeKey(0); ;) {
        const page = await readPage(database, { gte, lt: Buffer.from([KeyType.block]) }, 1000)
        if (page.length === 0) return files
        for (const [key, value] of page) files.push({ id: new Reader(key, 1).u32(), bytes: new Reader(value).u32() })
        gte = keyAfter(page.at(-1)![0])
      }
    },
    create: async (id, bytes) => {
      const batch = database.batch()
      batch.put(sizeKey(id), encodeSize(bytes))
      await batch.write({ sync: true })
    },
    open: async (id) => openFile(database, id),
    remove: async (id) => {
      const batch = database.batch()
      const size = sizeOf(database, id)
      for (let position = 0; position < size; position += blockBytes) batch.del(blockKey(id, position))
      batch.del(sizeKey(id))
      await batch.write({ sync: true })
    },
    sync: async () => {},
  }
}

function openFile(database: Database, id: number): LogFile {
  let size = sizeOf(database, id)
  return {
    read: async (position, length) => {
      const start = position - (position % blockBytes)
      const end = Math.max(position, Math.min(position + length, size))
      const bytes = Buffer.alloc(Math.ceil((end - start) / blockBytes) * blockBytes)
      for (let at = start; at < end; at += blockBytes) bytes.set(database.getSync(blockKey(id, at)) ?? [], at - start)
      return bytes.subarray(position - start, end - start)
    },
    write: async (bytes, position) => {
      const batch = database.batch()
      for (let start = 0; start < bytes.length; start += blockBytes) {
        let end = start + blockBytes
        while (end > start + 1 && bytes[end - 1] === 0) end--
        batch.put(blockKey(id, position + start), bytes.subarray(start, end))
      }
      if (position + bytes.length > size) {
        size = position + bytes.length
        batch.put(sizeKey(id), encodeSize(size))
      }
      await batch.write({ sync: true })
    },
    sync: async () => {},
    close: async () => {},
  }
}
