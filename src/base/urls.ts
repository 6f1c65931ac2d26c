/** What every layer may know about `s3://` URLs without loading `src/objects`: their form, and their options. */
import { InvalidArgumentError } from './errors.js'

/** The credentials with which requests to S3 are signed. */
export interface S3Credentials {
  /** The id of the access key. */
  readonly accessKeyId: string
  /** The secret of the access key. */
  readonly secretAccessKey: string
  /** The token of temporary credentials. */
  readonly sessionToken?: string | undefined
}

/**
 * How to reach Amazon S3, or a service with its API. It needs the package `@aws-sdk/client-s3`. A profile is read only
 * if neither `credentials` nor the environment provides keys.
 */
export interface S3Options {
  /** The URL of the service. Default: `AWS_ENDPOINT_URL_S3`, `AWS_ENDPOINT_URL`, the profile's, or Amazon's. */
  readonly endpoint?: string | undefined
  /** The region of the bucket. Default: `AWS_REGION`, `AWS_DEFAULT_REGION`, the profile's, or `us-east-1`. */
  readonly region?: string | undefined
  /**
   * Credentials, or a function that returns them, such as a provider of the AWS SDK. Its result is used for a minute,
   * or until the service refuses it. Default: `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and `AWS_SESSION_TOKEN`,
   * or else the profile or role that the AWS SDK finds.
   */
  readonly credentials?: S3Credentials | (() => S3Credentials | Promise<S3Credentials>) | undefined
}

/** Whether a location is meant as a URL, and must not be taken for a path. An environment file may keep quotes. */
export const isUrl = (location: unknown): boolean =>
  typeof location === 'string' && /^(?:[a-z][a-z\d+.-]+:\/\/|[\s"']*s3:\/)/i.test(location)

/** Returns the scheme and authority of a URL, such as `s3a://bucket`, or undefined for a local path. */
export function originOf(path: string): string | undefined {
  return /^[a-z][a-z\d+.-]+:\/\/[^/]*/i.exec(path)?.[0]
}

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
  readonly allow?: readonly string[]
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
