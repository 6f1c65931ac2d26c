/** What every layer may know about `s3://` URLs without loading `src/objects`: their form, and their options. */

/** The credentials with which requests to S3 are signed. */
export interface S3Credentials {
  /** The id of the access key. */
  readonly accessKeyId: string
  /** The secret of the access key. */
  readonly secretAccessKey: string
  /** The token of temporary credentials. */
  readonly sessionToken?: string | undefined
}

/** How to reach Amazon S3, or a service with its API. */
export interface S3Options {
  /** The URL of the service. Default: `AWS_ENDPOINT_URL_S3`, `AWS_ENDPOINT_URL`, or Amazon S3 in `region`. */
  readonly endpoint?: string | undefined
  /** The region of the bucket. Default: `AWS_REGION`, `AWS_DEFAULT_REGION`, or `us-east-1`. */
  readonly region?: string | undefined
  /**
   * Credentials, or a function that returns them, such as a provider of the AWS SDK. Its result is used for a minute,
   * or until the service refuses it. Default: `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and `AWS_SESSION_TOKEN`.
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
