/**
 * Runs jobs from files to a directory without a store. Loading and opening one takes longer than many such jobs.
 *
 * Invariant: the jobs are not detached and do not use keys, so they have no record, and nothing is written to the store.
 */

import { keepProcessAlive } from '../base/runtime.js'
import { forOwnJobs } from '../base/urls.js'
import { localNodeId, noMessenger } from '../mapreduce/protocol/loopback.js'
import { JobRunner } from '../mapreduce/runner.js'
import type { JobRunnerOptions } from '../mapreduce/runner-options.js'

export interface FileJobs extends Pick<JobRunner, 'job' | 'close'> {
  readonly mapReduce: JobRunner['run']
}

export function openFileJobs(
  options: Pick<JobRunnerOptions, 'jobs' | 'temporaryFolder' | 'workers' | 'taskHeapBytes'>,
): FileJobs {
  const runner = new JobRunner({
    ...options,
    jobStorage: forOwnJobs(),
    messenger: noMessenger,
    kv: undefined,
    nodeId: localNodeId,
    peers: () => [{ id: localNodeId, address: localNodeId }],
  })
  const releaseProcess = keepProcessAlive()
  return {
    mapReduce: runner.run.bind(runner),
    job: runner.job.bind(runner),
    close: () => runner.close().finally(releaseProcess),
  }
}
