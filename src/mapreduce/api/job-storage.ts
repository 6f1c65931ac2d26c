/** The option that gives a node's jobs access to S3, and its validation. */
import { InvalidArgumentError } from '../../base/errors.js'
import type { S3Options } from '../../base/urls.js'

/**
 * How the MapReduce jobs on a node reach S3, and where they may read and write. It does not apply to archives.
 *
 * @example
 * const jobStorage = { allow: ['s3://shop/logs', 's3://shop/reports'], region: 'eu-west-1' }
 * await using store = await openLocal({ location: './data', jobStorage })
 */
export interface JobStorageOptions extends S3Options {
  /**
   * The buckets and directories for which any job may use this node's credentials. `s3://` allows all. Default: none
   * for a member, because other nodes send it work, and all for a client or a local store.
   */
  readonly allow?: readonly string[] | undefined
}

/** Applies the default of a process that runs only its own jobs. */
export const forOwnJobs = (options?: JobStorageOptions): JobStorageOptions => ({
  ...options,
  allow: options?.allow ?? ['s3://'],
})

export function checkJobStorage({ allow = [] }: JobStorageOptions = {}): void {
  // The message leaves the value out, because a URL may hold a secret.
  if (!allow.every((url) => /^s3:\/\/(?:\w[\w.-]*(?:\/[^/*]+)*\/?)?$/.test(url)))
    throw new InvalidArgumentError(
      'Expected `jobStorage` to allow buckets or directories, as in s3://shop/logs, without wildcards',
    )
}
