/**
 * Carries the sorted runs of map tasks through Spark's shuffle, as chunks. Spark moves a few large records instead of
 * many small pairs, and never compares keys, so keys and values arrive in the same order as without Spark.
 *
 *     chunk := split, number of the run, checksum, length of the run, offset in the run (4 bytes each), bytes
 *
 * Invariants:
 * 1. Chunks may arrive in any order. A reduce task verifies each run against its checksum.
 * 2. Neither side holds more than about one chunk in memory.
 */
import { open } from 'node:fs/promises'
import type { MapTaskResult, ReduceRun } from '../mapreduce/task/task.js'
import type { Channel, Field } from './channel.js'

const chunkBytes = 1024 * 1024
const headerBytes = 20

type Segment = MapTaskResult['segments'][number]

/** Sends the runs of a segment to their partitions. `number` counts the segments of the split. */
export async function sendSegment(channel: Channel, split: number, number: number, segment: Segment): Promise<void> {
  const { data, index } = segment
  const file = 'path' in data ? await open(data.path) : undefined
  let batch: Field[] = []
  let batchBytes = 0
  let start = 0
  try {
    for (const [part, length] of index.lengths.entries()) {
      for (let offset = 0; offset < length; offset += chunkBytes) {
        const size = Math.min(chunkBytes, length - offset)
        const chunk = Buffer.alloc(headerBytes + size)
        for (const [at, value] of [split, number, index.checksums[part]!, length, offset].entries())
          chunk.writeUInt32BE(value, at * 4)
        if ('bytes' in data) chunk.set(data.bytes.subarray(start + offset, start + offset + size), headerBytes)
        else await file!.read(chunk, headerBytes, size, start + offset)
        batch.push(part, chunk)
        batchBytes += chunk.length
        if (batchBytes < chunkBytes) continue
        await channel.request('output', batch)
        batch = []
        batchBytes = 0
      }
      start += length
    }
    await channel.request('output', batch)
  } finally {
    await file?.close()
  }
}

/** Writes the chunks of a reduce task to one file, and returns its runs in the order of the input. */
export async function receiveRuns(channel: Channel, path: string): Promise<ReduceRun[]> {
  const runs = new Map<string, ReduceRun & { offset: number; number: number }>()
  const file = await open(path, 'wx')
  let end = 0
  try {
    for (let batch = await channel.request('input'); batch.length > 0; batch = await channel.request('input'))
      for (const chunk of batch) {
        const field = (at: number): number => chunk.readUInt32BE(at * 4)
        const id = `${field(0)} ${field(1)}`
        if (!runs.has(id)) {
          runs.set(id, { map: field(0), number: field(1), checksum: field(2), length: field(3), path, offset: end })
          end += field(3)
        }
        const start = runs.get(id)!.offset + field(4) - headerBytes
        for (let at = headerBytes; at < chunk.length;)
          at += (await file.write(chunk, at, chunk.length - at, start + at)).bytesWritten
      }
  } finally {
    await file.close()
  }
  return [...runs.values()].sort((left, right) => left.map - right.map || left.number - right.number)
}
