/**
 * Decides whether `quorate run` runs a job in its own process, because starting task processes would take longer than
 * they save.
 *
 * Invariant: a user's code never runs that way. Neither does `grep`, because its pattern can keep a task from ending.
 */
import { stat } from 'node:fs/promises'
import { builtInJobs } from '../../mapreduce/api/built-in-jobs.js'
import type { JobOptions } from '../../mapreduce/index.js'
import type { CliOptions } from '../options.js'
import type { ClusterJob } from './find-job.js'

/** The input, in MiB, that each job reads in about a second. */
const smallInputs: Readonly<Record<string, number>> = { 'count-by': 64, aggregate: 64, 'word-count': 16, sort: 8 }
/** These flags ask for task processes, or for another place to run the job. */
const placementFlags = ['workers', 'task-heap', 'resume', 'seeds']

export async function isSmallJob(
  { url }: ClusterJob,
  { job, input }: Omit<JobOptions, 'output'>,
  cliOptions: CliOptions,
): Promise<boolean> {
  if (!Object.hasOwn(smallInputs, job) || url?.href !== builtInJobs[job]!.href) return false
  if (input.kind !== 'files' || input.stream !== undefined) return false
  if (placementFlags.some((flag) => cliOptions[flag] !== undefined)) return false
  let bytes = 0
  for (const path of input.paths) {
    const stats = await stat(path).catch(() => undefined)
    // The size of a pattern, a directory or a compressed file is not known yet.
    if (!stats?.isFile() || !/\.(?:csv|tsv|txt|log|json|jsonl|ndjson)$/i.test(path)) return false
    bytes += stats.size
  }
  return bytes <= smallInputs[job]! * 2 ** 20
}
