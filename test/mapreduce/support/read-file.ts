/** Plans a file and reads all of its splits, as a job would. */
import { mkdir, mkdtemp, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import type { RecordKind } from '../../../src/mapreduce/api/data-formats.js'
import { type FromFilesOptions, fromFiles } from '../../../src/mapreduce/api/input.js'
import { RecordReader } from '../../../src/mapreduce/formats/entries.js'
import type { ReadOptions } from '../../../src/mapreduce/formats/entry.js'
import { resolvePosition } from '../../../src/mapreduce/plan/input-position.js'
import { planFiles } from '../../../src/mapreduce/plan/plan-files.js'
import type { HeldSplit } from '../../../src/mapreduce/plan/splits.js'

export interface Reading extends FromFilesOptions {
  readonly name?: string
  readonly splitBytes?: number
  readonly job?: ReadOptions
  readonly skips?: boolean
}

/** Skipped records and errors begin with their line, as in `file:3: …`. */
export async function readFile(content: string | Uint8Array, records: RecordKind, reading: Reading = {}) {
  const { name = 'file', splitBytes = 8_000_000, job, skips, ...options } = reading
  const directory = await mkdtemp(join(tmpdir(), 'quorate-read-'))
  const path = join(directory, name)
  const result = { values: [] as unknown[], texts: [] as string[], skipped: [] as string[] }
  try {
    await mkdir(dirname(path), { recursive: true })
    await writeFile(path, content)
    const plan = { splitBytes, maxTasks: 100_000, records, signal: new AbortController().signal }
    const splits = (await planFiles([path], undefined, plan, { ...fromFiles(path, options), directory }))
      .splits as HeldSplit[]
    for (const split of splits) {
      const skipped: string[] = []
      const resolve = async (text: string) => (await resolvePosition(text, split)).replace(path, 'file')
      const bytes = await split.read(0, split.length)
      const reader = new RecordReader(bytes, records, job)
      if (skips)
        reader.maySkip = (error) => skipped.push(`${reader.positionOf(undefined)}: ${(error as Error).message}`) > 0
      try {
        await reader.each(({ value, text }) => {
          result.values.push(value)
          result.texts.push(text)
        })
      } catch (error) {
        throw new Error(await resolve(`${reader.positionOf(undefined)}: ${(error as Error).message}`))
      }
      for (const text of skipped) result.skipped.push(await resolve(text))
    }
    return { ...result, splits: splits.length }
  } finally {
    await rm(directory, { recursive: true })
  }
}

/** Reads a file whole and in its smallest pieces. */
export function readBothWays(content: string | Uint8Array, records: RecordKind, reading: Reading = {}) {
  return Promise.all([readFile(content, records, reading), readFile(content, records, { ...reading, splitBytes: 1 })])
}

/** Resolves to the two errors of `readBothWays`. */
export function errorsOf(content: string | Uint8Array, records: RecordKind, reading: Reading = {}): Promise<string[]> {
  const errorOf = (more: Reading) =>
    readFile(content, records, { ...reading, ...more }).then(
      () => 'no error',
      ({ message }) => message,
    )
  return Promise.all([errorOf({}), errorOf({ splitBytes: 1 })])
}
