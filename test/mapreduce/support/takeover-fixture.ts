/** The cluster, the input and the expected output that the takeover tests share. */
import { mkdir, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import type { AnyJob } from '../../../src/mapreduce/api/job.js'
import { until } from '../../support/conditions.js'
import { startedTasks } from './cluster.js'
import { JobCluster, type SentJob } from './member-process.js'
import { makeDocuments, runSequentially, toRecords } from './sequential.js'

export const reducers = 4
export const documents = makeDocuments(71, 9, 3000, { plain: true })
export const maps = documents.map((_, at) => `map-${at}`)
export const reduces = Array.from({ length: reducers }, (_, at) => `reduce-${at}`)

/** Starts three nodes with the documents in files and in the store, and computes the parts of their word count. */
export async function startTakeoverCluster(): Promise<{ cluster: JobCluster; expected: string[] }> {
  // n1 runs no tasks itself, so its death interrupts none.
  const cluster = await JobCluster.start({ workers: ({ id }) => (id === 'n1' ? 0 : 4) })
  const input = join(cluster.directory, 'input')
  await mkdir(input)
  for (const { key, text } of documents) {
    await writeFile(join(input, key), text)
    await cluster.client.kv.put(`doc/${key}`, text)
  }
  const { default: reference } = (await import('../../fixtures/jobs/steered.js')) as { default: AnyJob }
  const params = { folder: join(cluster.directory, 'reference') }
  return { cluster, expected: await runSequentially(reference, toRecords(documents, 'lines'), reducers, params) }
}

/** Prepares a job whose tasks the test controls through files in the job's own directory. */
export async function steered(cluster: JobCluster, name: string, gates: readonly string[], job: Partial<SentJob>) {
  const directory = join(cluster.directory, name)
  await mkdir(directory)
  const output = { folder: join(cluster.directory, `${name}-out`), overwrite: true }
  const input = { files: join(cluster.directory, 'input') }
  const sent: SentJob = { input, output, params: { folder: directory, gates }, reducers, splitBytes: 4000, ...job }
  return {
    sent,
    started: () => startedTasks(directory),
    open: (which = gates) => Promise.all(which.map((gate) => writeFile(join(directory, `gate-${gate}`), ''))),
  }
}

/** Waits until the plans of the jobs are in the store. A takeover before that repeats the finished tasks. */
export async function untilPlanned({ client }: JobCluster, ...jobIds: string[]): Promise<void> {
  for (const jobId of jobIds)
    await until(async () => (await client.kv.count({ prefix: `quorate/job/{${jobId}}/journal/` })) > 0)
}

/** The pairs as sorted lines. */
export function lines(pairs: readonly (readonly [unknown, unknown])[]): string[] {
  return pairs.map(([key, value]) => `${key} ${value}`).sort()
}

/** The sorted lines of all parts. */
export function linesOfParts(parts: readonly string[]): string[] {
  return parts.join('').trim().split('\n').sort()
}
