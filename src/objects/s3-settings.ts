/**
 * Resolves an `s3://` URL, the caller's options and the `AWS_*` variables to the settings of a client.
 *
 * Invariants:
 * 1. Credentials come from the options or the environment. No file and no metadata service is consulted.
 * 2. No error repeats a value that may contain a secret.
 */

import { InvalidArgumentError } from '../base/errors.js'
import type { S3Credentials, S3Options } from '../base/urls.js'

export interface S3Settings {
  readonly bucket: string
  /** What follows the bucket in the `s3://` URL. It is taken literally, as the AWS CLI does. */
  readonly key: string
  /** The HTTP URL of the bucket, without a final slash. */
  readonly bucketUrl: string
  readonly region: string
  readonly credentials: NonNullable<S3Options['credentials']>
}

const variable = (name: string) => process.env[name]?.trim() || undefined

/** Throws InvalidArgumentError, with the code `UNAUTHENTICATED` if there are no credentials. */
export function s3SettingsOf(url: string, options: S3Options = {}): S3Settings {
  const [, bucket, key = ''] = /^s3:\/\/(\w[\w.-]*)(?:\/(.*))?$/is.exec(url) ?? []
  if (bucket === undefined)
    throw new InvalidArgumentError(
      'Expected a path, or a URL of the form s3://BUCKET/NAME, without quotes. The endpoint and the credentials belong in AWS_ENDPOINT_URL, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY',
    )
  // HTTP clients and proxies would resolve such parts, and reach another object.
  if (/(?:^|\/)\.\.?(?:\/|$)|^\/|\/\//.test(key) || !key.isWellFormed())
    throw new InvalidArgumentError(`Expected a well-formed name without empty, "." or ".." parts, got ${url}`)
  const region = options.region ?? variable('AWS_REGION') ?? variable('AWS_DEFAULT_REGION') ?? 'us-east-1'
  if (!/^[\w-]+$/.test(region))
    throw new InvalidArgumentError(`Expected a region such as eu-west-1, got ${JSON.stringify(region)}`)
  const endpoint = options.endpoint ?? variable('AWS_ENDPOINT_URL_S3') ?? variable('AWS_ENDPOINT_URL')
  const bucketUrl = endpoint === undefined ? amazonUrl(bucket, region) : `${checkEndpoint(endpoint)}/${bucket}`
  return { bucket, key, bucketUrl, region, credentials: credentialsOf(options) }
}

function amazonUrl(bucket: string, region: string): string {
  const host = `s3.${region}.amazonaws.com${region.startsWith('cn-') ? '.cn' : ''}`
  // Amazon's certificate does not cover a host name with further dots.
  return /^[a-z\d-]+$/.test(bucket) ? `https://${bucket}.${host}` : `https://${host}/${bucket}`
}

function checkEndpoint(endpoint: string): string {
  if (/^https?:\/\/[^@?#]+$/i.test(endpoint) && URL.canParse(endpoint)) return endpoint.replace(/\/+$/, '')
  throw new InvalidArgumentError(
    'Expected the S3 endpoint to begin with https:// or http://, and to have no credentials and no query',
  )
}

function credentialsOf({ credentials }: S3Options): S3Settings['credentials'] {
  if (typeof credentials === 'function') return credentials
  if (credentials !== undefined) return checkCredentials(credentials)
  const [accessKeyId, secretAccessKey] = [variable('AWS_ACCESS_KEY_ID'), variable('AWS_SECRET_ACCESS_KEY')]
  if (accessKeyId === undefined || secretAccessKey === undefined)
    throw new InvalidArgumentError(
      'There are no credentials for S3: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or in a program pass `s3.credentials` (for jobs, `jobStorage.credentials`). Profiles and instance roles are not looked up',
      'UNAUTHENTICATED',
    )
  return checkCredentials({ accessKeyId, secretAccessKey, sessionToken: variable('AWS_SESSION_TOKEN') })
}

/** Returns a plain copy. Throws InvalidArgumentError `UNAUTHENTICATED`. */
export function checkCredentials(credentials: S3Credentials): S3Credentials {
  const { accessKeyId, secretAccessKey, sessionToken } = Object(credentials) as S3Credentials
  const isValid = (value: unknown) => typeof value === 'string' && /^[ -~]+$/.test(value)
  if (isValid(accessKeyId) && isValid(secretAccessKey) && (!sessionToken || isValid(sessionToken)))
    return { accessKeyId, secretAccessKey, sessionToken: sessionToken || undefined }
  throw new InvalidArgumentError(
    'Expected the credentials for S3 to have an `accessKeyId` and a `secretAccessKey`, as strings without line breaks',
    'UNAUTHENTICATED',
  )
}
